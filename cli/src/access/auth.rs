//! `auth`: turns authentication on and off, and says what a user may do.

use std::ffi::OsString;

use clap::{Args, Subcommand, ValueEnum};
use kvd_client::proto::authpb::Permission;
use kvd_client::proto::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleGetRequest,
    AuthStatusRequest, AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserListRequest,
};
use kvd_client::{Error, EtcdError};
use kvd_core::auth::{self, Need, PermissionKind, ROOT};
use kvd_core::range::KeyRange;

use super::reply::AuthReply;
use crate::command::{DryRun, Needs, Run, bytes_of, no_dry_run};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::terminal::inline;
use crate::output::{CHANGE_FORMATS, Outcome};

/// Turn authentication on and off, and check permissions
#[derive(Args)]
#[command(disable_help_subcommand = true)]
pub(crate) struct Auth {
    #[command(subcommand)]
    command: AuthCommand,
}

#[derive(Subcommand)]
enum AuthCommand {
    /// Turn authentication on; the user `root` must exist
    Enable {
        #[arg(hide = true)]
        arguments: Vec<String>,
    },
    /// Turn authentication off
    Disable {
        #[arg(hide = true)]
        arguments: Vec<String>,
    },
    /// Show whether authentication is on
    Status {
        #[arg(hide = true)]
        arguments: Vec<String>,
    },
    /// Say whether a user may do something, and which role allows it; the exit code is 1 if not
    Can(Can),
}

#[derive(Args)]
struct Can {
    /// Name of the user
    #[arg(value_name = "USER")]
    whom: String,
    /// What to do with the keys
    #[arg(value_name = "get|put|del|watch", hide_possible_values = true)]
    what: What,
    /// Key, or the first key of a range
    #[arg(value_name = "KEY")]
    key: OsString,
    /// End of the range, as for `get`
    #[arg(value_name = "END")]
    end: Option<OsString>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum What {
    Get,
    Put,
    Del,
    Watch,
}

impl Run for Auth {
    const NEEDS: Needs = Needs::Answer;
    const DRY_RUN: DryRun<Self> =
        DryRun::Would(|it, global| Box::pin(async { it.preview(global).await.map(inline) }));

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        let reply = match self.command {
            AuthCommand::Enable { arguments } => {
                no_arguments("enable", &arguments)?;
                enable(global).await?
            }
            AuthCommand::Disable { arguments } => {
                no_arguments("disable", &arguments)?;
                global.printer.allow(&CHANGE_FORMATS)?;
                let answer = global.client()?.auth_disable(AuthDisableRequest {}).await?;
                AuthReply::done("Authentication Disabled", &answer, answer.header)
            }
            AuthCommand::Status { arguments } => {
                no_arguments("status", &arguments)?;
                global.printer.allow(&CHANGE_FORMATS)?;
                let answer = global.client()?.auth_status(AuthStatusRequest {}).await?;
                let (enabled, revision) = (answer.enabled, answer.auth_revision);
                let text = format!("Authentication Status: {enabled}\nAuthRevision: {revision}");
                let reply = AuthReply::shown(text, &answer, answer.header);
                reply.with_flag("enabled", enabled).with_number("authRevision", revision)
            }
            AuthCommand::Can(can) => return can.run(global).await,
        };
        Ok(Outcome::printed(reply.print(global.printer)))
    }
}

impl Auth {
    /// The change that the command would make.
    async fn preview(&self, global: &Global) -> Result<String, Failure> {
        let client = global.client()?;
        let is_on =
            async || Ok::<_, Failure>(client.auth_status(AuthStatusRequest {}).await?.enabled);
        match &self.command {
            AuthCommand::Enable { arguments } => {
                no_arguments("enable", arguments)?;
                if is_on().await? {
                    return Ok("change nothing: authentication is on already".to_owned());
                }
                let users = client.user_list(AuthUserListRequest {}).await?.users;
                if !users.iter().any(|user| user == ROOT) {
                    return Err(Error::Etcd(EtcdError::RootUserNotExist).into());
                }
                let users = users.join(", ");
                Ok(format!(
                    "turn authentication on; from then on, only these users have access: {users}"
                ))
            }
            AuthCommand::Disable { arguments } => {
                no_arguments("disable", arguments)?;
                Ok(match is_on().await? {
                    true => "turn authentication off; from then on, every client may read and write every key",
                    false => "change nothing: authentication is off already",
                }
                .to_owned())
            }
            AuthCommand::Status { .. } | AuthCommand::Can(_) => Err(no_dry_run()),
        }
    }
}

fn no_arguments(command: &str, arguments: &[String]) -> Result<(), Failure> {
    if arguments.is_empty() {
        return Ok(());
    }
    Err(Failure::bad_args(format!("auth {command} command does not accept any arguments")))
}

/// As in etcdctl, this gives the role `root` to the user `root` if that is all that is missing.
async fn enable(global: &Global) -> Result<AuthReply, Failure> {
    global.printer.allow(&CHANGE_FORMATS)?;
    let client = global.client()?;
    let mut enabled = client.auth_enable(AuthEnableRequest {}).await;
    if matches!(&enabled, Err(error) if error.etcd() == Some(EtcdError::RootRoleNotExist)) {
        let root = || ROOT.to_owned();
        match client.role_add(AuthRoleAddRequest { name: root() }).await {
            Err(error) if error.etcd() != Some(EtcdError::RoleAlreadyExist) => {
                return Err(error.into());
            }
            _ => {}
        }
        client.user_grant_role(AuthUserGrantRoleRequest { user: root(), role: root() }).await?;
        enabled = client.auth_enable(AuthEnableRequest {}).await;
    }
    let answer = enabled?;
    Ok(AuthReply::done("Authentication Enabled", &answer, answer.header))
}

impl Can {
    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        let client = global.client()?;
        let request = AuthUserGetRequest { name: self.whom.clone() };
        let roles = client.user_get(request).await?.roles;
        let end = self.end.as_ref().map(bytes_of).unwrap_or_default();
        let range = KeyRange::new(bytes_of(&self.key), end);
        let (need, right) = match self.what {
            What::Get | What::Watch => (Need::Read(range), "read"),
            What::Put | What::Del => (Need::Write(range), "write"),
        };
        if roles.iter().any(|role| role == ROOT) {
            return Ok(Outcome::printed("yes: the role root may do everything\n"));
        }
        let mut all = Vec::new();
        for role in &roles {
            let request = AuthRoleGetRequest { role: role.clone() };
            let own: Vec<_> = client.role_get(request).await?.perm.iter().map(permission).collect();
            if auth::allows(&own, &need) {
                let role = inline(role);
                return Ok(Outcome::printed(format!("yes: the role {role} may {right} this\n")));
            }
            all.extend(own);
        }
        let roles = if roles.is_empty() { "none".to_owned() } else { inline(roles.join(", ")) };
        if auth::allows(&all, &need) {
            return Ok(Outcome::printed(format!(
                "yes: the roles {roles} may {right} this together\n"
            )));
        }
        let text = format!(
            "no: {} needs a role that may {right} all of this; present roles: {roles}\n",
            inline(&self.whom)
        );
        Ok(Outcome { code: 1, ..Outcome::printed(text) })
    }
}

/// A permission as the servers' evaluator knows it.
fn permission(shown: &Permission) -> auth::Permission {
    use kvd_client::proto::authpb::permission::Type;
    let kind = match shown.perm_type() {
        Type::Read => PermissionKind::Read,
        Type::Write => PermissionKind::Write,
        Type::Readwrite => PermissionKind::ReadWrite,
    };
    auth::Permission { kind, key: shown.key.clone(), range_end: shown.range_end.clone() }
}
