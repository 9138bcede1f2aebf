//! How clients identify themselves once authentication is on.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use super::args::Given;
use super::{ConfigError, Warning, duration};

/// The cost that etcd uses by default, and instead of one that bcrypt does not accept.
const BCRYPT_COST: u32 = 10;

/// The costs that bcrypt accepts.
const BCRYPT_COSTS: std::ops::RangeInclusive<u32> = 4..=31;

/// How clients identify themselves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthConfig {
    /// The tokens that clients get for a password.
    pub tokens: TokenConfig,
    /// How much work it is to hash a password: each step doubles it.
    pub bcrypt_cost: u32,
    /// Whether the common name of a client's certificate is the name of a user.
    pub trusts_common_names: bool,
    /// Common names of the proxies that may say who their clients are.
    pub trusted_proxies: Vec<String>,
}

/// The tokens that clients get for a password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenConfig {
    /// Tokens that only this cluster understands.
    Simple {
        /// How long a token is valid without being used.
        ttl: Duration,
    },
    /// JSON Web Tokens, which other programs can issue and check, too.
    Jwt(JwtConfig),
}

/// JSON Web Tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwtConfig {
    /// The name of the signature's algorithm, such as `RS256`.
    pub method: String,
    /// The file with the public key.
    pub public_key: Option<PathBuf>,
    /// The file with the private key, or with the secret of the `HS` methods. A member without it issues no tokens.
    pub private_key: Option<PathBuf>,
    /// How long a token is valid.
    pub ttl: Duration,
}

impl Default for AuthConfig {
    fn default() -> Self {
        let tokens = TokenConfig::Simple { ttl: Duration::from_secs(300) };
        Self {
            tokens,
            bcrypt_cost: BCRYPT_COST,
            trusts_common_names: false,
            trusted_proxies: Vec::new(),
        }
    }
}

/// Reads the flags.
pub(super) fn read(given: &Given, warnings: &mut Vec<Warning>) -> Result<AuthConfig, ConfigError> {
    let mut bcrypt_cost = given.number("bcrypt-cost")?;
    if !BCRYPT_COSTS.contains(&bcrypt_cost) {
        let message = "this cost is not valid, and the default is used";
        warnings.extend(Warning::of_all(message, &[format!("--bcrypt-cost={bcrypt_cost}")]));
        bcrypt_cost = BCRYPT_COST;
    }
    let trusts_common_names = given.bool("client-cert-auth");
    let proxies = given.text("trusted-proxies").split(',').map(str::trim);
    let trusted_proxies: Vec<_> = proxies.filter(|it| !it.is_empty()).map(str::to_owned).collect();
    if !trusted_proxies.is_empty() && !trusts_common_names {
        return Err(ConfigError::Invalid("--trusted-proxies needs --client-cert-auth".to_owned()));
    }
    Ok(AuthConfig { tokens: tokens(given)?, bcrypt_cost, trusts_common_names, trusted_proxies })
}

/// Reads `simple`, or `jwt,pub-key=FILE,priv-key=FILE,sign-method=RS256,ttl=10m`.
fn tokens(given: &Given) -> Result<TokenConfig, ConfigError> {
    let text = given.text("auth-token");
    let wrong = |why: &str| ConfigError::Invalid(format!("--auth-token={text}: {why}"));
    let mut parts = text.split(',');
    match parts.next().unwrap_or_default() {
        "simple" | "" => {
            let seconds = Some(given.number("auth-token-ttl")?).filter(|seconds| *seconds > 0);
            Ok(TokenConfig::Simple { ttl: Duration::from_secs(seconds.unwrap_or(300)) })
        }
        "jwt" => {
            let mut options = BTreeMap::new();
            for part in parts {
                let (name, value) =
                    part.split_once('=').ok_or_else(|| wrong("options are written name=value"))?;
                if !["pub-key", "priv-key", "sign-method", "ttl"].contains(&name) {
                    return Err(wrong(&format!("there is no option {name}")));
                }
                if options.insert(name, value).is_some() {
                    return Err(wrong(&format!("{name} is given twice")));
                }
            }
            let file = |name: &str| options.get(name).map(PathBuf::from);
            let ttl = options.get("ttl").copied().unwrap_or("5m");
            Ok(TokenConfig::Jwt(JwtConfig {
                method: options
                    .get("sign-method")
                    .ok_or_else(|| wrong("it needs sign-method"))?
                    .to_string(),
                public_key: file("pub-key"),
                private_key: file("priv-key"),
                ttl: duration::parse(ttl).ok_or_else(|| wrong("ttl is no duration"))?,
            }))
        }
        _ => Err(wrong("it is `simple`, or begins with `jwt`")),
    }
}
