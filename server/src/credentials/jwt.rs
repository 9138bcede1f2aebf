//! JSON Web Tokens. Members without the private key check tokens, but issue none.

mod keys;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::Context;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::get_current_timestamp;
use kvd_config::JwtConfig;
use kvd_core::command::Actor;
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use tokio::time::Instant;

use self::keys::Keys;

/// How often to look whether the key files have changed.
const LOOK: Duration = Duration::from_secs(1);

/// Issues and checks tokens.
pub(super) struct JwtTokens {
    config: JwtConfig,
    known: Mutex<Known>,
}

/// The keys, and when their files were last looked at.
struct Known {
    keys: Arc<Keys>,
    looked: Instant,
    modified: Vec<Option<SystemTime>>,
    /// Signatures since then, by their text. One with RSA takes milliseconds, so a user who logs in again and again
    /// would hold up all requests; but the user's tokens of one second have the same text.
    signed: HashMap<String, String>,
}

impl JwtTokens {
    /// Reads the keys.
    pub(super) fn new(config: JwtConfig) -> anyhow::Result<Self> {
        let modified = modified(&config);
        let keys = Arc::new(Keys::read(&config).context("--auth-token")?);
        let known = Known { keys, looked: Instant::now(), modified, signed: HashMap::new() };
        Ok(Self { config, known: Mutex::new(known) })
    }

    /// A token for a user; `None` without a private key.
    pub(super) fn issue(&self, user: &str, auth_revision: u64) -> Option<String> {
        let exp = get_current_timestamp().saturating_add(self.config.ttl.as_secs());
        self.sign(&json!({ "username": user, "revision": auth_revision, "exp": exp }))
    }

    fn sign(&self, claims: &Value) -> Option<String> {
        let header = json!({ "alg": self.config.method, "typ": "JWT" });
        let text = [&header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let mut known = self.known();
        if !known.signed.contains_key(&text) {
            let signature = known.keys.sign(&text)?;
            known.signed.insert(text.clone(), signature);
        }
        Some(format!("{text}.{}", known.signed.get(&text)?))
    }

    /// The user that a token belongs to, if it is valid.
    pub(super) fn open(&self, token: &str) -> Option<Actor> {
        let (text, signature) = token.rsplit_once('.')?;
        let (header, claims) = text.split_once('.')?;
        let keys = Arc::clone(&self.known().keys);
        if !keys.verify(text, signature) || parse(header)?["alg"] != self.config.method {
            return None;
        }
        actor(&parse(claims)?, get_current_timestamp() as f64)
    }

    /// The keys of today. If changed files cannot be used, the old keys stay in use.
    fn known(&self) -> MutexGuard<'_, Known> {
        let mut known = self.known.lock();
        if known.looked.elapsed() >= LOOK {
            known.looked = Instant::now();
            known.signed.clear();
            let modified = modified(&self.config);
            if modified != known.modified {
                known.modified = modified;
                match Keys::read(&self.config) {
                    Ok(keys) => known.keys = Arc::new(keys),
                    Err(error) => {
                        let error = format!("{error:#}");
                        tracing::warn!(error, "keys of tokens have changed, but cannot be used");
                    }
                }
            }
        }
        known
    }
}

fn parse(part: &str) -> Option<Value> {
    serde_json::from_slice(&URL_SAFE_NO_PAD.decode(part).ok()?).ok()
}

/// The user of claims that are valid at this second. A time that is no number makes them invalid, because its issuer
/// meant a limit. Other programs may write numbers with decimals. As in etcd, other claims are ignored.
#[expect(clippy::cast_possible_truncation, reason = "too large a revision stays a future one")]
fn actor(claims: &Value, now: f64) -> Option<Actor> {
    let number = |claim: &Value| claim.as_f64().filter(|number| *number >= 0.0);
    let end = claims.get("exp").map_or(Some(f64::INFINITY), number)?;
    let begin = claims.get("nbf").map_or(Some(0.0), number)?;
    let user = claims.get("username")?.as_str()?.to_owned();
    let auth_revision = number(claims.get("revision")?)? as u64;
    (begin..end).contains(&now).then_some(Actor { user, auth_revision })
}

fn modified(config: &JwtConfig) -> Vec<Option<SystemTime>> {
    let files = config.public_key.iter().chain(&config.private_key);
    files.map(|path: &PathBuf| fs::metadata(path).ok()?.modified().ok()).collect()
}
