//! Finds out which user makes a request: by a token that the user got for a password, or by the client's certificate.
//!
//! What the user may do is decided elsewhere (`kvd_core::auth`).

mod certificates;
mod jwt;
mod passwords;
mod queue;
mod simple;

use std::net::IpAddr;
use std::sync::Arc;

use anyhow::Context;
use http::HeaderMap;
use kvd_config::{AuthConfig, TokenConfig};
use kvd_core::auth::Auth;
use kvd_core::command::Actor;
use kvd_core::ids::Index;
use kvd_core::query::AppliedIndex;
use kvd_member::node::{Consistency, Node, RequestError};
use kvd_member::{Caller, Client, User};
use rand::TryRng as _;
use thiserror::Error;

use self::jwt::JwtTokens;
use self::passwords::{Passwords, Refused};
use self::simple::SimpleTokens;

/// Headers with a token; the first one that is there counts.
const TOKEN_HEADERS: [&str; 2] = ["token", "authorization"];

/// Why a user is not identified.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum Unidentified {
    /// Authentication is off, so there is nothing to log in to.
    #[error("authentication is not enabled")]
    Off,
    /// The token is unknown, expired or forged.
    #[error("invalid auth token")]
    Token,
    /// There is no such user, or the password is wrong.
    #[error("authentication failed, invalid user ID or password")]
    Password,
    /// The user is identified by a certificate only.
    #[error("authentication failed, password was given for no password user")]
    NoPassword,
    /// A new password is longer than bcrypt accepts.
    #[error("password length exceeds 72 bytes")]
    PasswordTooLong,
    /// Too many wrong passwords, or too many logins at once.
    #[error("too many logins that failed or wait")]
    TooMany,
    /// A client speaks for another one, but may not.
    #[error(
        "the request names another client, but the sender's certificate is not in --trusted-proxies"
    )]
    Proxy,
    /// This member only checks tokens.
    #[error("this member has no private key to sign tokens with")]
    NoKey,
    /// This member cannot answer now.
    #[error(transparent)]
    Request(#[from] RequestError),
}

/// Identifies users.
pub struct Credentials {
    node: Arc<Node>,
    tokens: Tokens,
    passwords: Passwords,
    trusts_common_names: bool,
    trusted_proxies: Vec<String>,
}

enum Tokens {
    Simple(SimpleTokens),
    Jwt(JwtTokens),
}

impl Credentials {
    /// Fails if the keys of tokens cannot be read.
    pub fn new(node: Arc<Node>, config: &AuthConfig) -> anyhow::Result<Self> {
        let tokens = match &config.tokens {
            TokenConfig::Simple { ttl } => Tokens::Simple(SimpleTokens::new(*ttl)),
            TokenConfig::Jwt(config) => Tokens::Jwt(JwtTokens::new(config.clone())?),
        };
        let passwords = Passwords::new(config.bcrypt_cost, secret()?);
        Ok(Self {
            node,
            tokens,
            passwords,
            trusts_common_names: config.trusts_common_names,
            trusted_proxies: config.trusted_proxies.clone(),
        })
    }

    /// The user who makes a request.
    pub(crate) async fn identify(
        &self,
        headers: &HeaderMap,
        client: Option<&Client>,
    ) -> Result<User, Unidentified> {
        let Some(token) = TOKEN_HEADERS.iter().find_map(|name| headers.get(*name)) else {
            if !self.trusts_common_names {
                return Ok(User::Anonymous);
            }
            // Even if authentication is off: this member may not know yet that it was turned on.
            let owner = client.and_then(|client| client.common_name.as_ref());
            let name = certificates::user(owner, headers, &self.trusted_proxies)?;
            return Ok(name.map_or(User::Anonymous, present));
        };
        let mut auth = self.node.auth();
        if !auth.enabled {
            // The client got its token while authentication was on. It may be on again, or this member may be behind.
            auth = self.auth_now().await.map_or(auth, |(auth, _known_at)| auth);
            if !auth.enabled {
                return Ok(User::Anonymous);
            }
        }
        let token = token.to_str().map_err(|_unreadable| Unidentified::Token)?;
        let token = token.strip_prefix("Bearer ").unwrap_or(token);
        match &self.tokens {
            Tokens::Jwt(tokens) => {
                let actor = tokens.open(token).ok_or(Unidentified::Token)?;
                Ok(User::Named(Arc::new(actor)))
            }
            Tokens::Simple(tokens) => {
                let claims = SimpleTokens::open(&auth, token).ok_or(Unidentified::Token)?;
                // The user may have been added a moment ago, through another member.
                let auth = self.node.auth_since(claims.known_at).await?;
                if !tokens.accept(&auth, &claims) {
                    return Err(Unidentified::Token);
                }
                Ok(present(claims.user))
            }
        }
    }

    /// Checks a password, and returns a token for the user.
    pub(crate) async fn log_in(
        &self,
        name: &str,
        password: String,
        from: Option<IpAddr>,
    ) -> Result<String, Unidentified> {
        let hash = self.node.auth().user(name).and_then(|user| user.password.clone());
        // Refuses guesses before this member asks the leader, so that they cost no other member anything.
        self.passwords.admit(name, hash.as_deref(), &password, from)?;
        let (auth, known_at) = self.auth_now().await?;
        if !auth.enabled {
            return Err(Unidentified::Off);
        }
        let user = auth.user(name);
        if user.is_some_and(|user| user.password.is_none()) {
            return Err(Unidentified::NoPassword);
        }
        let hash = user.and_then(|user| user.password.as_deref());
        self.passwords.check(name, hash, password, from).await?;
        match &self.tokens {
            Tokens::Simple(tokens) => {
                let number = rand::rngs::SysRng.try_next_u64().unwrap_or(known_at.0);
                Ok(tokens.issue(&auth, name, known_at, number))
            }
            Tokens::Jwt(tokens) => tokens.issue(name, auth.revision).ok_or(Unidentified::NoKey),
        }
    }

    /// Users and roles with every change that was acknowledged before, through whichever member; and the entry up to
    /// which this member has applied the log.
    async fn auth_now(&self) -> Result<(Arc<Auth>, Index), RequestError> {
        let read = self.node.read(&Caller::OWN, Consistency::Linearizable, AppliedIndex).await;
        let (known_at, _revision) = read?;
        Ok((self.node.auth_since(known_at).await?, known_at))
    }

    /// The hash of a new password.
    pub(crate) async fn hash(&self, password: String) -> Result<String, Unidentified> {
        Ok(self.passwords.hash(password).await?)
    }
}

impl From<Refused> for Unidentified {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::Wrong => Self::Password,
            Refused::TooMany => Self::TooMany,
            Refused::TooLong => Self::PasswordTooLong,
        }
    }
}

/// A user whose present rights count.
fn present(user: String) -> User {
    User::Named(Arc::new(Actor { user, auth_revision: Actor::PRESENT }))
}

/// Random bytes, for a secret of this process or of the cluster.
pub(crate) fn secret() -> anyhow::Result<[u8; 32]> {
    let mut secret = [0; 32];
    rand::rngs::SysRng.try_fill_bytes(&mut secret).context("the system has no random numbers")?;
    Ok(secret)
}
