//! Logs in with a name and a password, and attaches the token to every call. The client logs in again before the token
//! expires, if the token says when. If the servers no longer accept it, the client logs in again and repeats the call: a
//! call that was refused for this reason has had no effect.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kvd_proto::etcdserverpb::AuthenticateRequest;
use tokio::sync::Mutex;
use tokio::time::Instant;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Status};

use super::Client;
use crate::error::Error;
use crate::etcd_error::EtcdError;
use crate::options::Credentials;

/// The header with the token.
pub(super) const TOKEN: &str = "token";

/// A request without the deadline of `request`, but as the same user: a stream outlives the call that opens it.
pub(crate) fn without_deadline<T, U>(request: &Request<T>, message: U) -> Request<U> {
    let mut stream = Request::new(message);
    if let Some(token) = request.metadata().get(TOKEN) {
        stream.metadata_mut().insert(TOKEN, token.clone());
    }
    stream
}

/// The login that all clones of a client share.
#[derive(Debug)]
pub(crate) struct Login {
    credentials: Credentials,
    state: Mutex<State>,
}

/// The result of the last login.
#[derive(Clone, Debug, Default)]
enum State {
    /// Not asked yet, or the token is no longer accepted.
    #[default]
    Out,
    /// Authentication is off.
    NotNeeded,
    In {
        pass: Pass,
        /// When to log in again, if the token expires at a known time.
        until: Option<Instant>,
    },
}

/// A token. Calls remember which one they used.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Pass(AsciiMetadataValue);

impl fmt::Debug for Pass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Pass")
    }
}

impl Pass {
    pub(crate) fn show<T>(&self, request: &mut Request<T>) {
        request.metadata_mut().insert(TOKEN, self.0.clone());
    }

    fn new(token: &str) -> Result<Self, Error> {
        let mut token = AsciiMetadataValue::try_from(token)
            .map_err(|_unprintable| Error::Etcd(EtcdError::InvalidAuthToken))?;
        token.set_sensitive(true);
        Ok(Self(token))
    }
}

impl State {
    /// Whether the next call must log in.
    fn is_out(&self) -> bool {
        match self {
            Self::Out => true,
            Self::NotNeeded => false,
            Self::In { until, .. } => until.is_some_and(|until| Instant::now() >= until),
        }
    }
}

/// For how long a JSON Web Token is still valid; `None` for other tokens, whose life each use extends.
#[expect(clippy::disallowed_methods, reason = "a token states its end as a time of day")]
fn lifetime(token: &str) -> Option<Duration> {
    let content = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let content: serde_json::Value = serde_json::from_slice(&content).ok()?;
    let end =
        UNIX_EPOCH.checked_add(Duration::try_from_secs_f64(content["exp"].as_f64()?).ok()?)?;
    end.duration_since(SystemTime::now()).ok()
}

impl Login {
    pub(crate) fn new(credentials: Credentials) -> Self {
        Self { credentials, state: Mutex::default() }
    }

    /// The token for a call; `None` if authentication is off. Calls that begin together share one login.
    pub(crate) async fn pass(&self, client: &Client) -> Result<Option<Pass>, Error> {
        let mut state = self.state.lock().await;
        if state.is_out() {
            *state = match &self.credentials {
                Credentials::Token(token) => State::In { pass: Pass::new(token)?, until: None },
                Credentials::Password { user, password } => {
                    let (name, password) = (user.clone(), password.clone());
                    let request = AuthenticateRequest { name, password };
                    match client.without_login().authenticate(request).await {
                        Ok(answer) => State::In {
                            pass: Pass::new(&answer.token)?,
                            until: lifetime(&answer.token).map(|time| Instant::now() + time / 2),
                        },
                        Err(Error::Etcd(EtcdError::AuthNotEnabled)) => State::NotNeeded,
                        Err(error) => return Err(error),
                    }
                }
            };
        }
        Ok(match &*state {
            State::In { pass, .. } => Some(pass.clone()),
            State::Out | State::NotNeeded => None,
        })
    }

    /// Forgets the token, so that the next call logs in again. Returns whether that can help after this refusal.
    pub(crate) async fn renew(&self, refusal: Option<EtcdError>) -> bool {
        let may_help = self.can_cure(refusal);
        if may_help {
            *self.state.lock().await = State::Out;
        }
        may_help
    }

    /// Whether another login may help a call that was refused. `used` is its token, which is then forgotten.
    pub(crate) async fn may_help(&self, status: &Status, used: Option<&Pass>) -> bool {
        if !self.can_cure(EtcdError::from_text(status.message())) {
            return false;
        }
        let mut state = self.state.lock().await;
        let is_known = match &*state {
            State::In { pass, .. } => Some(pass) == used,
            State::NotNeeded => used.is_none(),
            State::Out => false,
        };
        if is_known {
            *state = State::Out;
        }
        true
    }

    /// Whether a request was refused only because of its token, and the client can get another one.
    pub(crate) fn can_cure(&self, refusal: Option<EtcdError>) -> bool {
        let is_about_token = matches!(
            refusal,
            Some(EtcdError::InvalidAuthToken | EtcdError::UserEmpty | EtcdError::AuthOldRevision)
        );
        is_about_token && !matches!(self.credentials, Credentials::Token(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(content: &str) -> String {
        format!("e30.{}.c2ln", URL_SAFE_NO_PAD.encode(content))
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a token states its end as a time of day")]
    fn only_json_web_tokens_say_when_they_expire() {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs();
        let left = lifetime(&token(&format!(r#"{{"exp":{}}}"#, now + 100))).unwrap();
        assert!((95..=100).contains(&left.as_secs()), "{left:?}");
        for other in ["", "abc.12", "a.b.c", &token("{}"), &token(r#"{"exp":5}"#)] {
            assert_eq!(lifetime(other), None, "{other}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_login_comes_before_the_end() {
        let until = Some(Instant::now() + Duration::from_secs(5));
        let state = State::In { pass: Pass::new("x").unwrap(), until };
        assert!(!state.is_out());
        tokio::time::advance(Duration::from_secs(5)).await;
        assert!(state.is_out());
        assert!(!State::In { pass: Pass::new("x").unwrap(), until: None }.is_out());
    }
}
