//! `member token`: everything that a new host must know to join, in one word.
//!
//! `kvd1,<cluster's id>,<endpoint>,…,<checksum>`, with numbers in hexadecimal. The token is not a secret and grants no
//! access. It keeps a host from joining the wrong cluster, and its checksum shows when a part of it is missing.

use std::fmt;
use std::str::FromStr;

use clap::Args;
use kvd_client::Client;
use kvd_client::proto::etcdserverpb::MemberListResponse;

use super::Outcome;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::shell;

/// The first part of every token.
const KIND: &str = "kvd1";

/// Command-line arguments.
#[derive(Args)]
pub(super) struct Token {}

impl Token {
    pub(super) async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        let members = global.client()?.member_list().await?;
        let invitation = Invitation::to(members, &global.options.endpoints);
        let mut outcome = Outcome::printed(format!("{invitation}\n"));
        if invitation.endpoints.iter().all(|endpoint| is_local(endpoint)) {
            outcome.stderr.push(
                "the members advertise loopback addresses to clients: this token works on this host only"
                    .to_owned(),
            );
        }
        Ok(outcome)
    }
}

/// The content of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Invitation {
    pub(super) cluster_id: u64,
    /// The client URLs of the members.
    pub(super) endpoints: Vec<String>,
}

impl Invitation {
    /// An invitation to the cluster of these members. It has the first client URL of each member that a shell and the
    /// token's parser read unchanged. If no member has one, it has the endpoints that were asked.
    fn to(list: MemberListResponse, asked: &[String]) -> Self {
        let is_plain = |url: &String| shell::is_plain_url(url) && !url.contains(',');
        let told =
            list.members.into_iter().filter_map(|it| it.client_ur_ls.into_iter().find(is_plain));
        let mut endpoints: Vec<String> = told.collect();
        if endpoints.is_empty() {
            endpoints = asked.to_vec();
        }
        Self { cluster_id: list.header.unwrap_or_default().cluster_id, endpoints }
    }

    /// A client for the cluster of the token.
    pub(super) fn client(&self, global: &Global) -> Result<Client, Failure> {
        let mut options = global.options.clone();
        options.endpoints.clone_from(&self.endpoints);
        Ok(Client::lazy(options)?)
    }
}

impl fmt::Display for Invitation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = format!("{KIND},{:x},{}", self.cluster_id, self.endpoints.join(","));
        write!(f, "{text},{:08x}", checksum(&text))
    }
}

impl FromStr for Invitation {
    type Err = Failure;

    fn from_str(token: &str) -> Result<Self, Failure> {
        let whole = token.rsplit_once(',').filter(|(text, sum)| {
            u32::from_str_radix(sum, 16).is_ok_and(|sum| sum == checksum(text))
        });
        let mut words = whole.map(|(text, _)| text).unwrap_or_default().split(',');
        let read = (words.next(), words.next().map(|id| u64::from_str_radix(id, 16)));
        match read {
            (Some(KIND), Some(Ok(cluster_id))) => {
                Ok(Self { cluster_id, endpoints: words.map(str::to_owned).collect() })
            }
            _ => Err(Failure::bad_args(
                "the token is not one that `kvctl member token` printed, or is incomplete",
            )),
        }
    }
}

/// FNV-1a. It detects accidental damage, not forgery.
fn checksum(text: &str) -> u32 {
    text.bytes().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

fn is_local(endpoint: &str) -> bool {
    ["localhost:", "127.", "[::1]"]
        .iter()
        .any(|local| endpoint.strip_prefix("http://").unwrap_or(endpoint).starts_with(local))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_printed_is_read_and_nothing_else() {
        let endpoints = ["http://10.0.0.1:2379", "http://[fe80::1]:2379"].map(str::to_owned);
        let invitation = Invitation { cluster_id: 0x8e9e_05c5, endpoints: endpoints.into() };
        let token = invitation.to_string();
        assert!(token.starts_with("kvd1,8e9e05c5,http://10.0.0.1:2379,"), "{token}");
        assert_eq!(token.parse(), Ok(invitation));
        for cut in 0..token.len() {
            assert!(Invitation::from_str(&token[..cut]).is_err(), "{cut} of {token}");
        }
        assert!(Invitation::from_str(&token.replace("10.0.0.1", "10.0.0.2")).is_err());
        assert!(Invitation::from_str(&token.replace("kvd1", "kvd2")).is_err());
    }
}
