//! `migrate`: moves a running cluster of etcd into kvd, or back, while clients write.
//!
//! ```text
//!   save      saves a snapshot, which `snapshot restore` makes a new cluster with the same revisions
//!   follow    repeats every later revision                                 old: open
//!   switch    stops writes; `follow` copies the rest and compares          old: NOSPACE
//!             `follow` copies the last deletes and the leases              old: CORRUPT
//!             `follow` hands over                                          old: a second CORRUPT
//!   undo      opens the old cluster again
//! ```
//!
//! Only `follow` copies. `switch` and `undo` change the old cluster's alarms, which tell `follow` what to do.
//!
//! Without a step, it does the same as `etcdutl migrate`.

mod change;
mod checks;
mod condense;
mod copier;
mod dry_run;
mod follow;
mod hold;
mod leases;
mod limits;
mod members;
mod round;
mod save;
mod side;
mod state;
mod storage;
mod switch;
mod target;
mod v2;

use std::path::PathBuf;

use clap::{Arg, Args, Command, Subcommand};
use kvd_client::{Discovery, Options};

use self::side::Side;
use self::storage::Storage;
use crate::command::{DryRun, Needs, Run, no_dry_run};
use crate::compat::name::Name;
use crate::connect::address;
use crate::connect::encryption::{Encryption, EncryptionArgs};
use crate::failure::Failure;
use crate::global::{Global, credentials};
use crate::output::Outcome;

/// Migrate a running etcd cluster to kvd or back; or change a stopped etcd's storage version
#[derive(Args)]
#[command(disable_help_subcommand = true, arg_required_else_help = true)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "\
Examples:
  kvctl migrate follow --dry-run  # say what would not be copied
  kvctl migrate --data-dir default.etcd --target-version 3.5  # before a downgrade to etcd 3.5")]
pub(crate) struct Migrate {
    #[command(subcommand)]
    command: Option<MigrateCommand>,
    #[command(flatten)]
    storage: Storage,
}

/// The command of etcdutl, which has no steps and ignores arguments.
pub(crate) fn of_etcdutl(kvctls: &Command) -> Command {
    let ignored = Arg::new("ignored").num_args(0..).hide(true);
    let about = "Change the storage version of a stopped etcd's data directory";
    Storage::augment_args(Command::new(kvctls.get_name().to_owned())).about(about).arg(ignored)
}

#[derive(Subcommand)]
enum MigrateCommand {
    /// Save a snapshot of the old cluster, with the remaining time of its leases
    ///
    /// Restore it for each member of the new cluster with `kvctl snapshot restore --bump-revision=0`, or for etcd with
    /// `etcdutl snapshot restore`. In kvd, no lease of this file expires before `switch`, or for an hour without `follow`.
    Save {
        /// File to write; an incomplete file is never left behind
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// If values of an old kvd are lost, list them, delete their keys there, and compact its history
        #[arg(long)]
        delete_lost: bool,
    },
    /// Copy every change of the old cluster to the new one, until the old one is stopped
    ///
    /// The global options are for the old cluster. The new one must be restored from the file of `migrate save`. Run
    /// this command only once, and before the new members unless they are kvd.
    Follow {
        #[command(flatten)]
        to: Target,
        /// Change nothing; say what would not be copied, and whether the copy can keep up; `--to` may be left out
        #[arg(long)]
        dry_run: bool,
    },
    /// Stop writes to the old cluster, and let the new one take over; `follow` must be running
    ///
    /// It begins only if the rest takes under a second. An old etcd still serves reads afterwards, so stop it at once.
    Switch {
        #[command(flatten)]
        to: Target,
        /// How long to wait for the new members, and then for `follow` to catch up
        #[arg(long, value_name = "DURATION", default_value = "5s")]
        wait: String,
        /// Accept writes again if the new cluster has not taken over by then
        #[arg(long, value_name = "DURATION", default_value = "30s")]
        give_up_after: String,
    },
    /// Let the old cluster accept requests again, during or after a switch
    Undo,
}

/// The new cluster. It is reached like the old one, unless these options say otherwise.
#[derive(Args, Debug)]
struct Target {
    /// Addresses of the new cluster's members, separated by commas
    #[arg(long, value_name = "HOST:PORT")]
    to: Option<String>,
    /// User of the new cluster [default: the value of --user]
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    to_user: Option<String>,
    /// File with the CA certificates that verify the new members [default: the value of --cacert]
    #[arg(long, value_name = "FILE")]
    to_cacert: Option<String>,
    /// File with this client's certificate for the new cluster [default: the value of --cert]
    #[arg(long, value_name = "FILE", requires = "to_key")]
    to_cert: Option<String>,
    /// File with the private key of that certificate
    #[arg(long, value_name = "FILE", requires = "to_cert")]
    to_key: Option<String>,
}

impl Run for Migrate {
    const NEEDS: Needs = Needs::Nothing;
    const DRY_RUN: DryRun<Self> = DryRun::Own(|it, global| Box::pin(it.preview(global)));

    fn needs(&self, _: Name) -> Needs {
        if self.command.is_some() { Self::NEEDS } else { Needs::Files }
    }

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        let Some(command) = self.command else { return self.storage.run(global.called).await };
        let old = Side::new(global.called, "old", global.options.clone())?;
        match command {
            MigrateCommand::Save { file, delete_lost } => save::run(&old, &file, delete_lost).await,
            MigrateCommand::Follow { to, dry_run: true } => {
                let new = to.to.is_some().then(|| to.side(global)).transpose()?;
                dry_run::run(global, &old, new.as_ref()).await
            }
            MigrateCommand::Follow { to, dry_run: false } => {
                follow::run(global, &old, &to.side(global)?).await
            }
            MigrateCommand::Switch { to, wait, give_up_after } => {
                let wait = crate::global::bounded(&wait)?;
                let patience = crate::global::bounded(&give_up_after)?;
                switch::run(global, &old, &to.side(global)?, wait, patience).await
            }
            MigrateCommand::Undo => switch::undo(&old).await,
        }
    }
}

impl Migrate {
    /// `follow` has its own dry run; the other steps have none.
    async fn preview(self, global: &Global) -> Result<Outcome, Failure> {
        match self.command {
            Some(MigrateCommand::Follow { .. }) => self.run(global).await,
            Some(
                MigrateCommand::Save { .. } | MigrateCommand::Switch { .. } | MigrateCommand::Undo,
            )
            | None => Err(no_dry_run()),
        }
    }
}

impl Target {
    fn side(self, global: &Global) -> Result<Side, Failure> {
        Side::new(global.called, "new", self.options(global)?)
    }

    fn options(self, global: &Global) -> Result<Options, Failure> {
        let Some(endpoints) = self.to else {
            return Err(Failure::bad_args("--to is missing: the addresses of the new cluster"));
        };
        let mut options = global.options.clone();
        options.endpoints = address::list(&endpoints).map(str::to_owned).collect();
        // Given addresses are the only ones.
        options.discovery = Discovery::Fixed;
        if self.to_cacert.is_some() || self.to_cert.is_some() {
            let args = EncryptionArgs::files(self.to_cacert, self.to_cert, self.to_key);
            options = Encryption::resolve(args, |_name| None)?.apply(options);
        }
        if self.to_user.is_some() {
            options.credentials = credentials(self.to_user, None, None)?;
        }
        Ok(options)
    }
}
