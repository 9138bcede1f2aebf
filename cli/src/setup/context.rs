//! `context`: names the settings for the connection to a cluster.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::command::{Invocation, RunLocally, variable};
use crate::connect::context::{self, Context, Contexts, SETTINGS, Store};
use crate::failure::Failure;
use crate::output::terminal::inline;
use crate::output::{Outcome, shell};

/// Name clusters, and switch between them
///
/// A context holds the global flags for the connection, such as --endpoints, --cacert and --user. Each setting comes
/// from the first of these that has it: flag, KVCTL_ variable, ETCDCTL_ variable, context, default. The file is
/// $XDG_CONFIG_HOME/kvctl/config.yaml, or ~/.config/kvctl/config.yaml, readable only for you.
#[derive(Args)]
#[command(
    // Earlier releases had no `console`, so scripts may use this abbreviation.
    alias = "con",
    disable_help_subcommand = true,
    after_help = "\
Examples:
  kvctl context add test --endpoints 127.0.0.1:2379
  kvctl context use test
  kvctl --context test endpoint health"
)]
pub(crate) struct ContextArgs {
    #[command(subcommand)]
    command: ContextCommand,
}

#[derive(Subcommand)]
enum ContextCommand {
    /// Save the global flags of this command line under a name
    Add {
        name: String,
        #[command(flatten)]
        secrets: Secrets,
    },
    /// Use a context whenever --context names no other
    Use {
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Use no context
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// List all contexts
    List,
    /// Print the settings of a context, without passwords; by default of the one in use
    Show { name: Option<String> },
    /// Forget a context
    Remove { name: String },
    /// Take the settings from Kubernetes, or from environment variables
    Import {
        #[command(subcommand)]
        source: Source,
    },
}

#[derive(Subcommand)]
enum Source {
    /// Take the etcd of the kubeadm control plane on this host
    ///
    /// Reads --etcd-servers and the files of certificates from manifests/kube-apiserver.yaml. Without this file, takes
    /// the certificates in pki/etcd, and the member on this host. The files of keys belong to root.
    ///
    /// With a file in the form of a kubeconfig, takes the server and the files of certificates of its current context.
    /// The server must be a member or its balancer, and not an API server.
    #[command(alias = "kubeadm")]
    Kubeconfig {
        /// Directory of the control plane, or a file
        #[arg(default_value = "/etc/kubernetes")]
        path: PathBuf,
        /// Name of the context
        #[arg(long, default_value = "kubernetes")]
        name: String,
    },
    /// Take the present KVCTL_ and ETCDCTL_ variables
    Env {
        /// Name of the context
        #[arg(long, default_value = "env")]
        name: String,
        #[command(flatten)]
        secrets: Secrets,
    },
}

#[derive(Args)]
struct Secrets {
    /// Save the password or token, too; otherwise, it is asked for or given each time
    #[arg(long)]
    save_password: bool,
}

impl RunLocally for ContextArgs {
    fn run(self, invocation: Invocation) -> Result<Outcome, Failure> {
        let no_home =
            || Failure::error("neither XDG_CONFIG_HOME nor HOME names a directory for contexts");
        let store = Store::find(variable).ok_or_else(no_home)?;
        let mut contexts = store.load()?;
        let told = match self.command {
            ContextCommand::List => return Ok(Outcome::printed(list(&contexts))),
            ContextCommand::Show { name } => return show(&contexts, name.as_deref()),
            ContextCommand::Add { name, secrets } => {
                add(&mut contexts, name, Context::new(invocation.flags.settings()), &secrets)?
            }
            ContextCommand::Import { source: Source::Kubeconfig { path, name } } => {
                let none = Secrets { save_password: false };
                let read = if path.is_file() { context::kubeconfig } else { context::kubernetes };
                add(&mut contexts, name, read(&path)?, &none)?
            }
            ContextCommand::Import { source: Source::Env { name, secrets } } => {
                add(&mut contexts, name, from_variables(), &secrets)?
            }
            ContextCommand::Use { name, none: _ } => {
                contexts.find(name.as_deref().or(Some("")))?;
                contexts.current = name;
                match &contexts.current {
                    Some(name) => format!("Context {} is used from now on\n", inline(name)),
                    None => "No context is used from now on\n".to_owned(),
                }
            }
            ContextCommand::Remove { name } => {
                if contexts.contexts.remove(&name).is_none() {
                    return Err(contexts.unknown(&name));
                }
                contexts.current = contexts.current.take().filter(|current| *current != name);
                format!("Context {} removed\n", inline(name))
            }
        };
        store.save(&contexts)?;
        Ok(Outcome::printed(told))
    }
}

fn add(
    contexts: &mut Contexts,
    name: String,
    mut context: Context,
    secrets: &Secrets,
) -> Result<String, Failure> {
    if name.is_empty() {
        return Err(Failure::bad_args("a context needs a name"));
    }
    if contexts.contexts.contains_key(&name) {
        let text =
            format!("there is a context {name:?} already: remove it first, or take another name");
        return Err(Failure::error(text));
    }
    if context.is_empty() {
        return Err(Failure::bad_args("there is nothing to save: give at least --endpoints"));
    }
    let left_out = match !secrets.save_password && context.forget_secrets() {
        true => ", without the password (--save-password saves it)",
        false => "",
    };
    let context = context.with_absolute_paths()?;
    let (shown, argument) = (inline(&name), shell::with_flags(name.as_bytes(), ""));
    let told =
        format!("Context {shown} saved{left_out}. To use it: kvctl context use {argument}\n");
    contexts.contexts.insert(name, context);
    Ok(told)
}

fn from_variables() -> Context {
    let value = |name: &str| {
        let name = name.to_ascii_uppercase().replace('-', "_");
        variable(&format!("KVCTL_{name}")).or_else(|| variable(&format!("ETCDCTL_{name}")))
    };
    Context::new(SETTINGS.map(|name| (name, value(name))))
}

/// One line for each context; the one in use is marked.
fn list(contexts: &Contexts) -> String {
    let line = |(name, context): (&String, &Context)| {
        let mark = if contexts.current.as_ref() == Some(name) { '*' } else { ' ' };
        inline(format!("{mark} {name}  {}", context.endpoints())) + "\n"
    };
    contexts.contexts.iter().map(line).collect()
}

fn show(contexts: &Contexts, name: Option<&str>) -> Result<Outcome, Failure> {
    let mut context = contexts.find(name)?;
    if context.is_empty() {
        return Err(Failure::error(
            "no context is used: name one, or choose it with `context use`",
        ));
    }
    context.forget_secrets();
    let text = serde_saphyr::to_string(&context);
    Ok(Outcome::printed(text.map_err(|error| Failure::error(error.to_string()))?))
}
