//! The secret that signs tokens. Members send it to each other, but no file for operators has it.
//!
//! Release a91b04f writes the secret into snapshots and backups. So a secret counts as *private* only if it came in an
//! entry that this release cannot read, and any other one is replaced once all members can.

use bytes::Bytes;

use super::{Auth, AuthChange, Touched};

impl Auth {
    /// Whether authentication is on, but there is no secret yet: the cluster was restored from a file.
    pub fn lacks_token_key(&self) -> bool {
        self.enabled && self.token_key.is_empty()
    }

    /// Whether the secret is missing, or may be in a file.
    pub fn needs_token_key(&self) -> bool {
        self.lacks_token_key() || (self.enabled && !self.is_key_private)
    }

    /// Removes the secret. An earlier release would sign with the empty one, so it must not be able to read the result.
    pub(crate) fn forget_token_key(&mut self) {
        (self.token_key, self.is_key_private) = (Bytes::new(), self.enabled);
    }

    /// Only the first of several such entries counts, so tokens become invalid once.
    pub(super) fn replace_token_key(&mut self, token_key: &Bytes) -> Vec<Touched> {
        if !self.needs_token_key() {
            return Vec::new();
        }
        (self.token_key, self.is_key_private) = (token_key.clone(), true);
        vec![Touched::Auth]
    }
}

impl AuthChange {
    /// The same change without its secret, for a backup; `None` if it has no secret.
    pub fn without_token_key(&self) -> Option<Self> {
        let token_key = Bytes::new();
        match self {
            Self::Enable { .. } | Self::EnablePrivately { .. } => {
                Some(Self::EnablePrivately { token_key })
            }
            Self::ReplaceTokenKey { .. } => Some(Self::ReplaceTokenKey { token_key }),
            _ => None,
        }
    }
}
