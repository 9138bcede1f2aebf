//! Names the data in etcd's v2 store, which neither a snapshot nor a watch contains.

use std::time::Duration;

use serde::Deserialize;
use tokio::time::timeout;

use super::side::Side;
use crate::connect::metrics;
use crate::global::Global;
use crate::output::terminal;

/// Time limit for listing the store's top directory.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of keys that are named.
const NAMED_MAX: usize = 5;

/// The known content of the old cluster's v2 store.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum V2 {
    /// It is empty, or the server has none.
    Empty,
    /// Its top directory has these keys.
    Keys(Vec<String>),
    /// It cannot be read, for this reason.
    Unread(String),
}

#[derive(Deserialize)]
struct Listing {
    node: Node,
}

#[derive(Deserialize)]
struct Node {
    #[serde(default)]
    key: String,
    #[serde(default)]
    nodes: Vec<Self>,
}

impl V2 {
    /// Asks each member, because only some may serve the v2 API.
    pub(super) async fn of(global: &Global, old: &Side) -> Self {
        let mut found = Self::Unread("no member tells its version".to_owned());
        for (endpoint, status) in old.statuses().await {
            let Ok(status) = status else { continue };
            // Later releases do not start with such data, and kvd has no v2 store.
            if !["3.3.", "3.4.", "3.5."].iter().any(|release| status.version.starts_with(release)) {
                return Self::Empty;
            }
            let listed = async {
                metrics::get(&global.encryption, &old.client.at(&endpoint)?, &endpoint, "/v2/keys/")
                    .await
            };
            found = match timeout(TIMEOUT, listed).await.unwrap_or_else(|late| Err(late.into())) {
                Ok(text) => return Self::parse(&text),
                Err(error) if error.to_string().starts_with("404") => {
                    Self::Unread("the members run without --enable-v2".to_owned())
                }
                Err(error) => Self::Unread(error.to_string()),
            };
        }
        found
    }

    fn parse(text: &str) -> Self {
        match serde_json::from_str::<Listing>(text) {
            Ok(listing) if listing.node.nodes.is_empty() => Self::Empty,
            Ok(listing) => {
                Self::Keys(listing.node.nodes.into_iter().map(|node| node.key).collect())
            }
            Err(error) => Self::Unread(error.to_string()),
        }
    }

    /// The sentence for the operator.
    pub(super) fn line(&self) -> Option<String> {
        let line = match self {
            Self::Empty => return None,
            Self::Keys(keys) => {
                let mut named = keys[..keys.len().min(NAMED_MAX)].join(", ");
                if keys.len() > NAMED_MAX {
                    named += &format!(" and {} more", keys.len() - NAMED_MAX);
                }
                format!(
                    "Not copied: the data in etcd's v2 store: {named}. Only the old cluster has it, and a switch does \
                     not stop its clients."
                )
            }
            Self::Unread(reason) => {
                format!(
                    "Not copied: etcd's v2 store, if it was ever used. It cannot be read: {reason}."
                )
            }
        };
        Some(terminal::key(line.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_listing_without_keys_is_empty() {
        assert_eq!(V2::parse(r#"{"action":"get","node":{"dir":true}}"#), V2::Empty);
        let listed = V2::parse(r#"{"node":{"dir":true,"nodes":[{"key":"/a\nb","dir":true}]}}"#);
        assert!(listed.line().unwrap().contains(r"v2 store: /a\nb."));
        assert!(matches!(V2::parse("<html>"), V2::Unread(_)));
    }
}
