//! Contexts: named settings for the connection to a cluster, kept in a file.
//!
//! A context gives the same settings as the global flags, by their names. Flags and environment variables win.

mod kubeconfig;
mod kubernetes;

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::{fs, path};

use serde::{Deserialize, Serialize};

pub(crate) use self::kubeconfig::kubeconfig;
pub(crate) use self::kubernetes::kubernetes;
use crate::failure::Failure;

/// The settings that a context can have: the global flags for the connection.
pub(crate) const SETTINGS: [&str; 18] = [
    "endpoints",
    "cacert",
    "cert",
    "key",
    "user",
    PASSWORD,
    TOKEN,
    "dial-timeout",
    "command-timeout",
    "keepalive-time",
    "keepalive-timeout",
    "max-request-bytes",
    "max-recv-bytes",
    "insecure-skip-tls-verify",
    "insecure-transport",
    "discovery-srv",
    "discovery-srv-name",
    "insecure-discovery",
];
const PASSWORD: &str = "password";
const TOKEN: &str = "auth-jwt-token";

/// Settings whose values are files.
const FILES: [&str; 3] = ["cacert", "cert", "key"];

/// The settings of one context, by the names of their flags.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Context(BTreeMap<String, String>);

/// All contexts.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Contexts {
    /// The context that is used if none is named.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) current: Option<String>,
    #[serde(default)]
    pub(crate) contexts: BTreeMap<String, Context>,
}

/// The file with all contexts.
#[derive(Debug)]
pub(crate) struct Store {
    path: PathBuf,
}

impl Context {
    /// Takes over the settings that have a value.
    pub(crate) fn new(settings: impl IntoIterator<Item = (&'static str, Option<String>)>) -> Self {
        let given = |(name, value): (&str, Option<String>)| {
            let value = value.filter(|value| !value.is_empty())?;
            Some((name.to_owned(), value))
        };
        let mut context = Self(settings.into_iter().filter_map(given).collect());
        context.split_login();
        context
    }

    /// Moves the password out of `user`, where the flag allows it.
    fn split_login(&mut self) {
        if !self.0.contains_key(PASSWORD)
            && let Some(user) = self.0.get_mut("user")
            && let Some((name, password)) = user.split_once(':')
        {
            let (name, password) = (name.to_owned(), password.to_owned());
            *user = name;
            self.0.insert(PASSWORD.to_owned(), password);
        }
    }

    /// The value of a setting, by the name of its environment variable without prefix, such as `DIAL_TIMEOUT`.
    pub(crate) fn variable(&self, name: &str) -> Option<String> {
        self.0.get(&name.to_ascii_lowercase().replace('_', "-")).cloned()
    }

    pub(crate) fn endpoints(&self) -> &str {
        self.0.get("endpoints").map_or("", String::as_str)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Makes relative paths of files absolute, because the context is used in any folder.
    pub(crate) fn with_absolute_paths(mut self) -> io::Result<Self> {
        for name in FILES {
            if let Some(file) = self.0.get_mut(name) {
                *file = path::absolute(&*file)?.to_string_lossy().into_owned();
            }
        }
        Ok(self)
    }

    /// Removes passwords and tokens. Returns whether there were any.
    pub(crate) fn forget_secrets(&mut self) -> bool {
        self.split_login();
        self.0.remove(PASSWORD).is_some() | self.0.remove(TOKEN).is_some()
    }
}

impl Contexts {
    /// The context with this name. Without a name, the current one, or an empty one if there is none.
    pub(crate) fn find(&self, name: Option<&str>) -> Result<Context, Failure> {
        match name.or(self.current.as_deref()) {
            None | Some("") => Ok(Context::default()),
            Some(name) => self.contexts.get(name).cloned().ok_or_else(|| self.unknown(name)),
        }
    }

    /// The error for a name that no context has.
    pub(crate) fn unknown(&self, name: &str) -> Failure {
        let known: Vec<_> = self.contexts.keys().map(String::as_str).collect();
        Failure::error(match known.as_slice() {
            [] => format!("there is no context {name:?}: create it with `kvctl context add`"),
            known => format!("there is no context {name:?}, only: {}", known.join(", ")),
        })
    }

    fn parse(text: &str) -> anyhow::Result<Self> {
        let contexts: Self = serde_saphyr::from_str(text)?;
        let names = contexts.contexts.values().flat_map(|context| context.0.keys());
        match names.into_iter().find(|name| !SETTINGS.contains(&name.as_str())) {
            Some(name) => anyhow::bail!("a context has no setting {name:?}"),
            None => Ok(contexts),
        }
    }
}

impl Store {
    /// The file in the user's folder for configuration. `None` if the user has no such folder.
    pub(crate) fn find(env: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let absolute = |name: &str| env(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let home = || absolute("HOME").map(|home| home.join(".config"));
        let folder = absolute("XDG_CONFIG_HOME").or_else(home)?;
        Some(Self { path: folder.join("kvctl/config.yaml") })
    }

    /// A file that does not exist contains no contexts.
    pub(crate) fn load(&self) -> Result<Contexts, Failure> {
        let text = match fs::read_to_string(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Contexts::default()),
            text => text.map_err(|error| self.failure(&error.to_string()))?,
        };
        Contexts::parse(&text).map_err(|error| self.failure(&error.to_string()))
    }

    /// Replaces the file at once, readable only for the user.
    pub(crate) fn save(&self, contexts: &Contexts) -> Result<(), Failure> {
        let text = serde_saphyr::to_string(contexts);
        let text = text.map_err(|error| self.failure(&error.to_string()))?;
        let replace = || -> io::Result<()> {
            let folder = self.path.parent().ok_or(io::ErrorKind::NotFound)?;
            fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
            // Temporary files have the mode 0600.
            let mut file = tempfile::NamedTempFile::new_in(folder)?;
            file.write_all(text.as_bytes())?;
            file.as_file().sync_all()?;
            file.persist(&self.path)?;
            Ok(())
        };
        replace().map_err(|error| self.failure(&error.to_string()))
    }

    fn failure(&self, reason: &str) -> Failure {
        Failure::error(format!("the file of contexts, {}: {reason}", self.path.display()))
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn context(settings: &[(&'static str, &str)]) -> Context {
        Context::new(settings.iter().map(|(name, value)| (*name, Some((*value).to_owned()))))
    }

    #[test]
    fn a_saved_file_reads_the_same_and_is_private() {
        let folder = tempfile::tempdir().unwrap();
        let home = folder.path().to_str().unwrap().to_owned();
        let store = Store::find(|name| (name == "HOME").then(|| home.clone())).unwrap();
        assert_eq!(store.load().unwrap(), Contexts::default());
        let one =
            context(&[("endpoints", "a:1,b:1"), ("insecure-transport", "true"), ("user", "12")]);
        let contexts = Contexts {
            current: Some("one".to_owned()),
            contexts: [("one".to_owned(), one.clone())].into(),
        };
        store.save(&contexts).unwrap();
        assert_eq!(store.load().unwrap(), contexts);
        assert_eq!(store.load().unwrap().find(None).unwrap(), one);
        assert!(store.load().unwrap().find(Some("two")).unwrap_err().text.ends_with("only: one"));
        let mode =
            fs::metadata(folder.path().join(".config/kvctl/config.yaml")).unwrap().permissions();
        assert_eq!(mode.mode() & 0o777, 0o600);
    }

    #[test]
    fn a_misspelt_setting_is_an_error() {
        let error = Contexts::parse("contexts: {a: {endpoint: 'b:1'}}").unwrap_err().to_string();
        assert!(error.contains("\"endpoint\""), "{error}");
        assert!(Contexts::parse("context: {}").is_err());
        assert!(Contexts::parse("{").is_err());
    }

    #[test]
    fn secrets_are_forgotten() {
        let mut context = context(&[("user", "root:secret"), ("cert", "c")]);
        assert!(context.forget_secrets());
        assert_eq!(context, self::context(&[("user", "root"), ("cert", "c")]));
        assert!(!context.forget_secrets());
    }
}
