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
use http::{HeaderMap, HeaderValue};
use kvd_config::{AuthConfig, TokenConfig};
use kvd_core::auth::{Auth, AuthError};
use kvd_core::command::Actor;
use kvd_core::ids::Index;
use kvd_core::outcome::Rejection;
use kvd_core::query::AppliedIndex;
use kvd_member::error::RequestError;
use kvd_member::node::Node;
use kvd_member::request::Consistency;
use kvd_member::{Caller, User};
use kvd_net::Client;
use rand::TryRng as _;
use thiserror::Error;

use self::jwt::JwtTokens;
pub(crate) use self::passwords::Password;
use self::passwords::{Passwords, Refused};
use self::simple::SimpleTokens;

/// Headers with a token; the first one that is there counts.
const TOKEN_HEADERS: [&str; 2] = ["token", "authorization"];

/// The longest token, in bytes. A longer one is not valid.
const TOKEN_BYTES_MAX: usize = 128 << 10;

/// The longest name that a login keeps while it waits, in bytes, unless this member knows such a user.
const UNKNOWN_NAME_BYTES_MAX: usize = 4096;

/// What a call offers to name its user.
pub(crate) enum Proof {
    /// A token, which may expire during the call.
    Token(HeaderValue),
    /// The user that the certificate names, if there is one.
    Connection(User),
}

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
    /// The cluster was just restored or upgraded.
    #[error("the cluster has no secret to sign tokens with yet")]
    NoSecret,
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

    /// What a call offers to name its user.
    pub(crate) fn proof(
        &self,
        headers: &HeaderMap,
        client: Option<&Client>,
    ) -> Result<Proof, Unidentified> {
        if let Some(token) = TOKEN_HEADERS.iter().find_map(|name| headers.get(*name)) {
            return Ok(Proof::Token(token.clone()));
        }
        if !self.trusts_common_names {
            return Ok(Proof::Connection(User::Anonymous));
        }
        // Even if authentication is off: this member may not know yet that it was turned on.
        let owner = client.and_then(|client| client.common_name.as_ref());
        let name = certificates::user(owner, headers, &self.trusted_proxies)?;
        Ok(Proof::Connection(name.map_or(User::Anonymous, |name| User::Named(present(name)))))
    }

    /// The user who makes a request now.
    pub(crate) async fn identify(&self, proof: &Proof) -> Result<User, Unidentified> {
        let token = match proof {
            Proof::Connection(user) => return Ok(user.clone()),
            Proof::Token(token) => token,
        };
        let mut auth = self.node.door().auth();
        if !auth.enabled {
            // The client got its token while authentication was on. It may be on again, or this member may be behind.
            auth = self.auth_now().await.map_or(auth, |(auth, _known_at)| auth);
            if !auth.enabled {
                return Ok(User::Anonymous);
            }
        }
        if token.len() > TOKEN_BYTES_MAX {
            return Err(Unidentified::Token);
        }
        let token = token.to_str().map_err(|_unreadable| Unidentified::Token)?;
        let token = token.strip_prefix("Bearer ").unwrap_or(token);
        match &self.tokens {
            Tokens::Jwt(tokens) => self.user_of_jwt(tokens, &auth, token).await,
            Tokens::Simple(tokens) => self.user_of_simple(tokens, &auth, token).await,
        }
    }

    async fn user_of_jwt(
        &self,
        tokens: &JwtTokens,
        auth: &Auth,
        token: &str,
    ) -> Result<User, Unidentified> {
        let actor = tokens.open(token).ok_or(Unidentified::Token)?;
        let revision = actor.auth_revision;
        // A token from the future would outlive changes of its user. But this member may only be behind.
        if revision > auth.revision && revision > self.auth_now().await?.0.revision {
            return Err(RequestError::from(Rejection::from(AuthError::OldRevision)).into());
        }
        Ok(User::LoggedIn { actor: Arc::new(actor), password_at: revision })
    }

    async fn user_of_simple(
        &self,
        tokens: &SimpleTokens,
        auth: &Auth,
        token: &str,
    ) -> Result<User, Unidentified> {
        let mut claims = SimpleTokens::open(auth, token);
        if claims.is_none() && SimpleTokens::issued_at(token) > Some(self.applied().await?) {
            // The member that issued it may have a newer secret.
            claims = SimpleTokens::open(&self.auth_now().await?.0, token);
        }
        let claims = claims.ok_or(Unidentified::Token)?;
        // The user may have been added a moment ago, through another member.
        let auth = self.node.door().auth_since(claims.known_at).await?;
        if !tokens.accept(&auth, &claims) {
            return Err(Unidentified::Token);
        }
        Ok(User::LoggedIn { actor: present(claims.user), password_at: claims.password_set })
    }

    /// Checks a password, and returns a token for the user.
    pub(crate) async fn log_in(
        &self,
        name: &str,
        password: Password,
        from: Option<IpAddr>,
    ) -> Result<String, Unidentified> {
        let hash = self.node.door().auth().user(name).and_then(|user| user.password.clone());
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
                tokens.issue(&auth, name, known_at, number).ok_or(Unidentified::NoSecret)
            }
            Tokens::Jwt(tokens) => tokens.issue(name, auth.revision).ok_or(Unidentified::NoKey),
        }
    }

    /// The name to keep while a login waits. A long one that no user has becomes the empty name, which no user has either.
    pub(crate) fn login_name(&self, name: String) -> String {
        let is_kept =
            name.len() <= UNKNOWN_NAME_BYTES_MAX || self.node.door().auth().user(&name).is_some();
        if is_kept { name } else { String::new() }
    }

    /// The entry up to which this member has applied the log.
    async fn applied(&self) -> Result<Index, RequestError> {
        Ok(self.node.reader().read(&Caller::OWN, Consistency::Serializable, AppliedIndex).await?.0)
    }

    /// Users and roles with every change that was acknowledged before, through whichever member; and the entry up to
    /// which this member has applied the log.
    async fn auth_now(&self) -> Result<(Arc<Auth>, Index), RequestError> {
        let read =
            self.node.reader().read(&Caller::OWN, Consistency::Linearizable, AppliedIndex).await;
        let (known_at, _revision) = read?;
        Ok((self.node.door().auth_since(known_at).await?, known_at))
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
fn present(user: String) -> Arc<Actor> {
    Arc::new(Actor { user, auth_revision: Actor::PRESENT })
}

/// Random bytes, for a secret of this process or of the cluster.
pub(crate) fn secret() -> anyhow::Result<[u8; 32]> {
    let mut secret = [0; 32];
    rand::rngs::SysRng.try_fill_bytes(&mut secret).context("the system has no random numbers")?;
    Ok(secret)
}
