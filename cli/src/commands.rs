//! The commands, one file per family, and the result of a command.

use std::ffi::OsString;

use clap::Subcommand;
use kvd_config::ETCD_VERSION;

use crate::access::{auth, role, user};
use crate::cluster::{alarm, compaction, defrag, downgrade, member, move_leader, restart};
use crate::compat::name::{self, Name};
use crate::deploy::{generate, plan, tls};
use crate::failure::Failure;
use crate::global::Global;
use crate::inspect::{check, doctor, endpoint, top, trace};
use crate::keys::{
    cas, del, diff, du, edit, elect, get, held, history, lease, lock, ls, put, tree, txn, undelete,
    watch,
};
use crate::output::Outcome;
use crate::setup::{completion, context, options};
use crate::transfer::{hashkv, migrate, mirror, snapshot};

/// The commands.
#[derive(Subcommand)]
pub(crate) enum Action {
    /// Read a key or a range of keys
    Get(get::Get),
    /// Write a key
    Put(put::Put),
    /// Delete a key or a range of keys
    Del(del::Del),
    // The help text is at the type.
    Cas(cas::Cas),
    // The help text is at the type.
    Edit(edit::Edit),
    // The help texts are at the types.
    Ls(ls::Ls),
    Tree(tree::Tree),
    Du(du::Du),
    History(history::History),
    Diff(diff::Diff),
    Undelete(undelete::Undelete),
    /// Run a transaction read from stdin or a file
    Txn(txn::Txn),
    /// Watch a key or a range of keys
    Watch(watch::Watch),
    // The help text is at the type.
    Trace(trace::Trace),
    /// Discard history before a revision
    Compaction(compaction::Compaction),
    /// Show the health and status of members
    Endpoint(endpoint::Endpoint),
    // The help text is at the type.
    Top(top::Top),
    // The help text is at the type.
    Doctor(doctor::Doctor),
    /// List and change the members of the cluster
    Member(member::Member),
    /// Restart all members while clients are served
    Cluster(restart::Cluster),
    /// Transfer leadership to another member
    MoveLeader(move_leader::MoveLeader),
    /// List and disarm alarms
    Alarm(alarm::Alarm),
    /// Release unused disk space
    Defrag(defrag::Defrag),
    /// Prepare a downgrade to an older version
    Downgrade(downgrade::Downgrade),
    /// Save, check and restore snapshots
    Snapshot(snapshot::Snapshot),
    // The help text is at the type.
    Hashkv(hashkv::Hashkv),
    // The help text is at the type.
    MakeMirror(mirror::MakeMirror),
    // The help text is at the type.
    Check(check::Check),
    /// Move a running cluster of etcd into kvd, or back; or change the storage version of a stopped etcd
    Migrate(migrate::Migrate),
    // The help text is at the type.
    Plan(plan::Plan),
    /// Generate files for systemd, static pods and kubeadm
    Generate(generate::Generate),
    /// Make, rotate, revoke and inspect certificates
    Tls(tls::Tls),
    /// Turn authentication on and off, and check rights
    Auth(auth::Auth),
    /// Manage users
    User(user::User),
    /// Manage roles and their permissions
    Role(role::Role),
    /// Grant, inspect, renew and revoke leases
    Lease(lease::Lease),
    // The help text is at the type.
    Lock(lock::Lock),
    // The help text is at the type.
    Elect(elect::Elect),
    /// Internal: stops a command of `lock` or `elect` in time
    #[command(name = held::guard::NAME, hide = true)]
    Guard(held::guard::Guard),
    // The help text is at the type.
    Context(context::ContextArgs),
    // The help text is at the type.
    Completion(completion::Completion),
    // The help text is at the type.
    Options(options::Options),
    /// Print the version
    Version(Version),
}

/// Takes and ignores arguments, as etcdctl does.
#[derive(clap::Args)]
pub(crate) struct Version {
    #[arg(hide = true)]
    ignored: Vec<OsString>,
}

/// How much a command depends on the endpoints.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Needs {
    /// It can do without them, or reports by itself why they do not answer.
    Nothing,
    /// It is a single request, and ends at once if no endpoint will ever answer.
    Answer,
    /// It reports each endpoint, or prepares something that it must clean up, so it ends by itself.
    Endpoints,
}

impl Action {
    pub(crate) fn needs(&self) -> Needs {
        match self {
            Self::Get(_)
            | Self::Ls(_)
            | Self::Tree(_)
            | Self::Du(_)
            | Self::History(_)
            | Self::Diff(_)
            | Self::Undelete(_)
            | Self::Put(_)
            | Self::Cas(_)
            | Self::Del(_)
            | Self::Compaction(_)
            | Self::MoveLeader(_)
            | Self::Alarm(_)
            | Self::Downgrade(_)
            | Self::Lease(_)
            | Self::Auth(_)
            | Self::Role(_)
            | Self::Trace(_)
            | Self::Txn(_)
            | Self::User(_) => Needs::Answer,
            Self::Member(member) if member.is_asking() => Needs::Answer,
            Self::Snapshot(snapshot) if snapshot.is_saving() => Needs::Endpoints,
            Self::Endpoint(_)
            | Self::Defrag(_)
            | Self::Watch(_)
            | Self::Lock(_)
            | Self::Elect(_) => Needs::Endpoints,
            _ => Needs::Nothing,
        }
    }

    pub(crate) async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        if global.dry_run {
            return self.preview(global).await;
        }
        match self {
            Self::Get(command) => command.run(global).await,
            Self::Put(command) => command.run(global).await,
            Self::Del(command) => command.run(global).await,
            Self::Ls(command) => command.run(global).await,
            Self::Tree(command) => command.run(global).await,
            Self::Du(command) => command.run(global).await,
            Self::History(command) => command.run(global).await,
            Self::Diff(command) => command.run(global).await,
            Self::Undelete(command) => command.run(global).await,
            Self::Cas(command) => command.run(global).await,
            Self::Edit(command) => command.run(global).await,
            Self::Txn(command) => command.run(global).await,
            Self::Watch(command) => command.run(global).await,
            Self::Trace(command) => command.run(global).await,
            Self::Compaction(command) => command.run(global).await,
            Self::Endpoint(command) => command.run(global).await,
            Self::Top(command) => command.run(global).await,
            Self::Doctor(command) => command.run(global).await,
            Self::Cluster(command) => command.run(global).await,
            Self::Member(command) => command.run(global).await,
            Self::MoveLeader(command) => command.run(global).await,
            Self::Alarm(command) => command.run(global).await,
            Self::Defrag(command) => command.run(global).await,
            Self::Downgrade(command) => command.run(global).await,
            Self::Snapshot(command) => command.run(global).await,
            Self::Hashkv(command) => command.run(global),
            Self::MakeMirror(command) => command.run(global).await,
            Self::Check(command) => command.run(global).await,
            Self::Migrate(command) => command.run(global).await,
            Self::Plan(command) => command.run(global),
            Self::Generate(command) => command.run(),
            Self::Tls(command) => command.run(global).await,
            Self::Auth(command) => command.run(global).await,
            Self::User(command) => command.run(global).await,
            Self::Role(command) => command.run(global).await,
            Self::Lease(command) => command.run(global).await,
            Self::Lock(command) => command.run(global).await,
            Self::Elect(command) => command.run(global).await,
            Self::Guard(guard) => guard.run(),
            // `main` runs it before there are settings for a connection.
            Self::Context(_) => Err(Failure::error("contexts need no connection")),
            Self::Completion(command) => command.run(),
            Self::Options(command) => Ok(command.run()),
            Self::Version(_) => Ok(Outcome::printed(version())),
        }
    }
}

/// Versions of kvctl and of etcd's API. If the program has the name of one of etcd's tools, scripts also expect etcd's
/// version as the program's.
pub(crate) fn version() -> String {
    let called = name::called();
    let version = if called == Name::Kvctl { env!("CARGO_PKG_VERSION") } else { ETCD_VERSION };
    format!("{} version: {version}\nAPI version: 3.6\n", called.text())
}
