//! Simple tokens, and the search for their secret in files.

use anyhow::Context as _;
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use kvd_client::proto::etcdserverpb::kv_client::KvClient;
use kvd_client::proto::etcdserverpb::{AuthenticateRequest, RangeRequest};
use kvd_kit::wait::TIMEOUT;
use ring::hmac;
use tonic::{Code, Request};

use crate::fault::caller::Caller;

/// Bytes of a secret, and of the signature at the beginning of a token.
const KEY_BYTES: usize = 32;

/// A token of the user `root`.
#[derive(Debug)]
pub struct Token(String);

impl Token {
    /// Logs in at one member, once.
    pub fn of_root(endpoint: &str, password: &str) -> anyhow::Result<Self> {
        let login = AuthenticateRequest { name: "root".into(), password: password.into() };
        let caller = Caller::new(&[endpoint.to_owned()])?;
        Ok(Self(caller.run(async |client| client.authenticate(login).await)?.token))
    }

    /// Whether the member at this endpoint accepts it.
    pub fn is_valid_at(&self, endpoint: &str) -> anyhow::Result<bool> {
        let mut request = Request::new(RangeRequest { key: "a".into(), ..Default::default() });
        request.set_timeout(TIMEOUT);
        request.metadata_mut().insert("token", self.0.parse()?);
        let caller = Caller::new(&[endpoint.to_owned()])?;
        match caller.run(async |client| KvClient::new(client.channel()).range(request).await) {
            Ok(_) => Ok(true),
            Err(status) if status.code() == Code::Unauthenticated => Ok(false),
            Err(status) => Err(status.into()),
        }
    }

    /// Whether some of these bytes are the secret that signed it.
    pub fn has_secret_in(&self, file: &[u8]) -> anyhow::Result<bool> {
        let token = BASE64_URL_SAFE_NO_PAD.decode(self.0.split_once('.').context("a dot")?.0)?;
        let (signature, claims) = token.split_at_checked(KEY_BYTES).context("a signature")?;
        let signs =
            |key| hmac::verify(&hmac::Key::new(hmac::HMAC_SHA256, key), claims, signature).is_ok();
        // Most of a snapshot is the free space in its pages.
        let is_used = |bytes: &&[u8]| **bytes != [0; KEY_BYTES];
        Ok(signs(&[]) || file.windows(KEY_BYTES).filter(is_used).any(signs))
    }
}
