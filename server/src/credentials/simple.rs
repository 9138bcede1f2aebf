//! Tokens for this cluster alone. Members sign them with a secret that all members share, so a login needs no entry in
//! the log, and every member can check every token.

use std::collections::HashMap;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use kvd_core::auth::Auth;
use kvd_core::ids::Index;
use kvd_tls::now;
use parking_lot::Mutex;
use ring::hmac;
use tokio::time::Instant;

/// Bytes of the signature, which comes first.
const TAG_BYTES: usize = 32;

/// Tokens whose last use is remembered. If more are in use, they expire when they are as old as the limit, whether they
/// were used or not.
const REMEMBERED_MAX: usize = 100_000;

/// How often expired ones are removed, if there are that many.
const SWEEP: Duration = Duration::from_secs(1);

/// Issues and checks tokens.
pub(super) struct SimpleTokens {
    /// How long a token is valid after its last use on this member.
    ttl: Duration,
    used: Mutex<Used>,
}

/// When tokens were last used on this member.
struct Used {
    last: HashMap<u64, Instant>,
    /// When expired ones were last removed.
    swept: Instant,
}

/// The content of a token.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Claims {
    pub(super) user: String,
    /// The entry that the member which issued the token had applied. It knew this user.
    pub(super) known_at: Index,
    /// See [`kvd_core::auth::User::password_set`].
    pub(super) password_set: u64,
    /// When the token was issued, in seconds since 1970.
    issued: i64,
    number: u64,
}

impl SimpleTokens {
    pub(super) fn new(ttl: Duration) -> Self {
        let used = Mutex::new(Used { last: HashMap::new(), swept: Instant::now() });
        Self { ttl, used }
    }

    /// A token for a user. `number` distinguishes tokens of the same second. `None` if the cluster has no secret.
    pub(super) fn issue(
        &self,
        auth: &Auth,
        user: &str,
        known_at: Index,
        number: u64,
    ) -> Option<String> {
        let password_set = auth.user(user).map_or(0, |user| user.password_set);
        let numbers = [number, now().cast_unsigned(), password_set, known_at.0];
        let mut claims: Vec<u8> = numbers.iter().flat_map(|number| number.to_be_bytes()).collect();
        claims.extend_from_slice(user.as_bytes());
        let tag = hmac::sign(&key(auth)?, &claims);
        let token = BASE64_URL_SAFE_NO_PAD.encode([tag.as_ref(), &claims].concat());
        // etcd's tokens end like this, too.
        Some(format!("{token}.{known_at}"))
    }

    /// The entry that the issuer had applied, if the token tells the truth.
    pub(super) fn issued_at(token: &str) -> Option<Index> {
        token.split_once('.')?.1.parse().ok().map(Index)
    }

    /// Returns the content of a token if a member of this cluster has signed it.
    pub(super) fn open(auth: &Auth, token: &str) -> Option<Claims> {
        let token = BASE64_URL_SAFE_NO_PAD.decode(token.split_once('.')?.0).ok()?;
        let (tag, claims) = token.split_at_checked(TAG_BYTES)?;
        hmac::verify(&key(auth)?, claims, tag).ok()?;
        let (numbers, user) = claims.split_at_checked(4 * 8)?;
        let mut numbers = numbers.chunks_exact(8).filter_map(|bytes| bytes.try_into().ok());
        let mut next = || numbers.next().map(u64::from_be_bytes);
        let (number, issued, password_set, known_at) = (next()?, next()?, next()?, next()?);
        let user = String::from_utf8(user.to_vec()).ok()?;
        let issued = issued.cast_signed();
        Some(Claims { user, known_at: Index(known_at), password_set, issued, number })
    }

    /// Whether a token is still valid. Its use extends that.
    pub(super) fn accept(&self, auth: &Auth, claims: &Claims) -> bool {
        let is_same =
            auth.user(&claims.user).is_some_and(|user| user.password_set == claims.password_set);
        if !is_same {
            return false;
        }
        let ttl_seconds = i64::try_from(self.ttl.as_secs()).unwrap_or(i64::MAX);
        let is_young = now().saturating_sub(claims.issued) < ttl_seconds;
        let moment = Instant::now();
        let is_recent = |last: &Instant| moment.duration_since(*last) < self.ttl;
        let mut used = self.used.lock();
        if !is_young && !used.last.get(&claims.number).is_some_and(is_recent) {
            return false;
        }
        if used.last.len() >= REMEMBERED_MAX && moment.duration_since(used.swept) >= SWEEP {
            used.last.retain(|_, last| is_recent(last));
            used.swept = moment;
        }
        if used.last.len() < REMEMBERED_MAX || used.last.contains_key(&claims.number) {
            used.last.insert(claims.number, moment);
        }
        true
    }
}

/// `None` if the secret is empty, because any client could sign with that.
fn key(auth: &Auth) -> Option<hmac::Key> {
    (!auth.token_key.is_empty()).then(|| hmac::Key::new(hmac::HMAC_SHA256, &auth.token_key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_secret_signs_nothing_and_accepts_nothing() {
        let tokens = SimpleTokens::new(Duration::from_secs(300));
        let mut auth = Auth::default();
        assert_eq!(tokens.issue(&auth, "root", Index(7), 1), None);
        // HMAC pads its key with zeros, so this one signs like the empty key.
        auth.token_key = vec![0].into();
        let token = tokens.issue(&auth, "root", Index(7), 1).unwrap();
        assert_eq!(SimpleTokens::open(&auth, &token).unwrap().user, "root");
        assert_eq!(SimpleTokens::issued_at(&token), Some(Index(7)));
        assert_eq!(SimpleTokens::open(&Auth::default(), &token), None);
    }
}
