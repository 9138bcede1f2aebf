//! `make-mirror`: copies the keys of one cluster to another one, and every later change.
//!
//! The destination remembers what it has, so a mirror that is started again goes on from there. If the source has
//! compacted the next changes, or a copied lease has ended too early, the mirror compares both clusters and copies the
//! differences.

mod changes;
mod copier;
mod cursor;
mod keys;
mod leases;

use std::path::PathBuf;

use clap::Args;
use kvd_client::{Client, Discovery, Options};

use self::copier::Copier;
use self::keys::Mapping;
use crate::command::{DryRun, Needs, Run};
use crate::connect::address;
use crate::connect::encryption::{Encryption, EncryptionArgs};
use crate::failure::Failure;
use crate::global::{Global, credentials};
use crate::output::Outcome;

/// Copy keys to another cluster, and then every change of them
///
/// The global options are for the source. Every 30 seconds, the command prints how many changes it has copied.
///
/// The destination keeps the progress in a key that begins with `kvctl/mirror/`. If the command is started again with
/// the same prefixes, it continues there. If that is impossible because the source was compacted, it compares both
/// clusters, and deletes keys that the source no longer has. It never deletes keys that were in the destination before
/// the mirror was.
///
/// Keys with a lease get one in the destination that has the same id and the remaining time, and at least 10 seconds. It
/// is renewed while the source's lease lives.
#[derive(Args)]
#[command(after_help = "\
Examples:
  kvctl make-mirror 10.0.0.7:2379
  kvctl make-mirror --prefix app/ --dest-prefix copy/ --once 10.0.0.7:2379")]
pub(crate) struct MakeMirror {
    /// Addresses of the destination's members, separated by commas
    #[arg(value_name = "DESTINATION")]
    arguments: Vec<String>,
    /// Copy only keys with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Copy only changes from this revision on, and no keys as they are now
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    rev: i64,
    /// Maximum number of operations in a transaction, or 0 for no maximum; the destination's --max-txn-ops limits it
    #[arg(long, default_value_t = 128)]
    max_txn_ops: u64,
    /// Prefix of the copies, instead of --prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    dest_prefix: String,
    /// Leave out the prefix of the copies
    #[arg(long)]
    no_dest_prefix: bool,
    /// Stop when every change that was made before the start is copied
    #[arg(long)]
    once: bool,
    /// Copy keys without their leases: they then stay until the source deletes them
    #[arg(long)]
    no_leases: bool,
    #[command(flatten)]
    destination: Destination,
}

/// How the destination is reached.
#[derive(Args)]
struct Destination {
    /// File with this client's certificate for the destination
    #[arg(long, value_name = "FILE")]
    dest_cert: Option<PathBuf>,
    /// File with the private key of that certificate
    #[arg(long, value_name = "FILE")]
    dest_key: Option<PathBuf>,
    /// File with the CA certificates that verify the destination
    #[arg(long, value_name = "FILE")]
    dest_cacert: Option<PathBuf>,
    /// Connect without TLS if neither the address nor another flag asks for it [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    dest_insecure_transport: Option<bool>,
    /// User of the destination; the password is asked for if it is not given
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    dest_user: Option<String>,
    /// Password of that user; `--dest-user` is then the name alone
    #[arg(long, value_name = "PASSWORD")]
    dest_password: Option<String>,
}

impl Run for MakeMirror {
    const NEEDS: Needs = Needs::Nothing;
    const DRY_RUN: DryRun<Self> = DryRun::Refused;

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        let [endpoints] = self.arguments.as_slice() else {
            return Err(Failure::bad_args("make-mirror takes one destination argument"));
        };
        if self.no_dest_prefix && !self.dest_prefix.is_empty() {
            return Err(Failure::bad_args(
                "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
            ));
        }
        let to = match self.dest_prefix {
            _ if self.no_dest_prefix => String::new(),
            to if to.is_empty() => self.prefix.clone(),
            to => to,
        };
        let mapping = Mapping::new(self.prefix, to);
        let destination = self.destination.client(global, endpoints)?;
        let ops_max = usize::try_from(self.max_txn_ops).ok().filter(|ops| *ops > 0);
        let ops_max = ops_max.unwrap_or(usize::MAX);
        let copier = Copier::new(
            global.called,
            global.client()?,
            destination,
            mapping,
            ops_max,
            !self.no_leases,
        );
        copier.await?.run(Some(self.rev).filter(|rev| *rev > 1), self.once).await
    }
}

impl Destination {
    fn client(self, global: &Global, endpoints: &str) -> Result<Client, Failure> {
        let text = |path: Option<PathBuf>| path.map(|path| path.to_string_lossy().into_owned());
        let files = EncryptionArgs::files(
            text(self.dest_cacert),
            text(self.dest_cert),
            text(self.dest_key),
        );
        let is_insecure = self.dest_insecure_transport.unwrap_or(true).to_string();
        let encryption = Encryption::resolve(files, |name| {
            (name == "INSECURE_TRANSPORT").then(|| is_insecure.clone())
        })?;
        let source = &global.options;
        let mut options = Options::new(address::list(endpoints));
        options.connect_timeout = source.connect_timeout;
        options.request_timeout = source.request_timeout;
        options.keep_alive_interval = source.keep_alive_interval;
        options.keep_alive_timeout = source.keep_alive_timeout;
        options.request_bytes_max = source.request_bytes_max;
        options.response_bytes_max = source.response_bytes_max;
        options.discovery = Discovery::Fixed;
        let given = |flag: Option<String>| flag.filter(|value| !value.is_empty());
        options.credentials = credentials(given(self.dest_user), given(self.dest_password), None)?;
        Ok(Client::lazy(encryption.apply(options))?)
    }
}
