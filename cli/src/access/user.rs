//! `user`: manages users and their roles.

use clap::{Args, Subcommand};
use kvd_client::proto::authpb::UserAddOptions;
use kvd_client::proto::etcdserverpb::{
    AuthRoleGetRequest, AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest,
    AuthUserGetRequest, AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest,
};
use kvd_client::{Error, EtcdError};

use super::reply::AuthReply;
use super::role;
use crate::command::{DryRun, Needs, Run, no_dry_run};
use crate::connect::password;
use crate::failure::Failure;
use crate::global::Global;
use crate::output::terminal::inline;
use crate::output::{CHANGE_FORMATS, Format, MESSAGE_FORMATS, Outcome};

/// Manage users
#[derive(Args)]
#[command(disable_help_subcommand = true)]
pub(crate) struct User {
    #[command(subcommand)]
    command: UserCommand,
}

#[derive(Subcommand)]
enum UserCommand {
    /// Add a user
    Add {
        /// Name of the user, and the password, if it is not asked for
        #[arg(value_name = "NAME[:PASSWORD]")]
        arguments: Vec<String>,
        /// Read the password from stdin without asking if this is false
        #[arg(long, default_value = "true", num_args = 0..=1, require_equals = true, default_missing_value = "true", action = clap::ArgAction::Set)]
        interactive: bool,
        /// Password of the new user
        #[arg(long, value_name = "PASSWORD", default_value = "", hide_default_value = true)]
        new_user_password: String,
        /// Add a user who authenticates only with a client certificate (mTLS)
        #[arg(long)]
        no_password: bool,
    },
    /// Delete a user
    Delete {
        #[arg(value_name = "NAME")]
        arguments: Vec<String>,
    },
    /// Show the roles of a user
    Get {
        #[arg(value_name = "NAME")]
        arguments: Vec<String>,
        /// Show the permissions of the roles, too
        #[arg(long)]
        detail: bool,
    },
    /// List all users
    List {
        #[arg(hide = true)]
        arguments: Vec<String>,
    },
    /// Change the password of a user
    Passwd {
        #[arg(value_name = "NAME")]
        arguments: Vec<String>,
        /// Read the password from stdin without asking if this is false
        #[arg(long, default_value = "true", num_args = 0..=1, require_equals = true, default_missing_value = "true", action = clap::ArgAction::Set)]
        interactive: bool,
    },
    /// Grant a role to a user
    GrantRole {
        #[arg(value_name = "USER ROLE")]
        arguments: Vec<String>,
    },
    /// Revoke a role from a user
    RevokeRole {
        #[arg(value_name = "USER ROLE")]
        arguments: Vec<String>,
    },
}

impl Run for User {
    const NEEDS: Needs = Needs::Answer;
    const DRY_RUN: DryRun<Self> =
        DryRun::Would(|it, global| Box::pin(async { it.preview(global).await.map(inline) }));

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        let reply = match self.command {
            UserCommand::Add { arguments, interactive, new_user_password, no_password } => {
                let [argument] = only(arguments, "user add command requires user name")?;
                let (name, password) = match no_password {
                    true => (argument, String::new()),
                    false => named(argument, new_user_password, interactive)?,
                };
                add(global, name, password, no_password).await?
            }
            UserCommand::Delete { arguments } => {
                let [name] = only(arguments, "user delete command requires user name")?;
                global.printer.allow(&MESSAGE_FORMATS)?;
                let request = AuthUserDeleteRequest { name: name.clone() };
                let answer = global.client()?.user_delete(request).await?;
                AuthReply::done(format!("User {name} deleted"), &answer, answer.header)
            }
            UserCommand::Get { arguments, detail } => {
                let [name] = only(arguments, "user get command requires user name")?;
                return get(global, name, detail).await;
            }
            UserCommand::List { arguments } => {
                if !arguments.is_empty() {
                    return Err(Failure::bad_args("user list command requires no arguments"));
                }
                global.printer.allow(&CHANGE_FORMATS)?;
                let answer = global.client()?.user_list(AuthUserListRequest {}).await?;
                let reply = AuthReply::listed(&answer.users, &answer, answer.header);
                reply.with_names("users", &answer.users)
            }
            UserCommand::Passwd { arguments, interactive } => {
                let [name] = only(arguments, "user passwd command requires user name")?;
                change_password(global, name, interactive).await?
            }
            UserCommand::GrantRole { arguments } => grant(global, arguments).await?,
            UserCommand::RevokeRole { arguments } => revoke(global, arguments).await?,
        };
        Ok(Outcome::printed(reply.print(global.printer)))
    }
}

impl User {
    /// The change that the command would make. No password is asked for.
    async fn preview(&self, global: &Global) -> Result<String, Failure> {
        let client = global.client()?;
        let roles = async |name: &str| {
            let request = AuthUserGetRequest { name: name.to_owned() };
            Ok::<_, Failure>(client.user_get(request).await?.roles)
        };
        match &self.command {
            UserCommand::Add { arguments, .. } => {
                let [name] = only(arguments.clone(), "user add command requires user name")?;
                let name = name.split_once(':').map_or(name.as_str(), |(name, _)| name);
                let users = client.user_list(AuthUserListRequest {}).await?.users;
                if users.iter().any(|user| user == name) {
                    return Err(Error::Etcd(EtcdError::UserAlreadyExist).into());
                }
                Ok(format!("add the user {name}"))
            }
            UserCommand::Delete { arguments } => {
                let [name] = only(arguments.clone(), "user delete command requires user name")?;
                let roles = listed(&roles(&name).await?);
                Ok(format!("delete the user {name} with the roles: {roles}"))
            }
            UserCommand::Passwd { arguments, .. } => {
                let [name] = only(arguments.clone(), "user passwd command requires user name")?;
                roles(&name).await?;
                Ok(format!("change the password of the user {name}"))
            }
            UserCommand::GrantRole { arguments } => {
                let [user, role] =
                    only(arguments.clone(), "user grant command requires user name and role name")?;
                let present = roles(&user).await?;
                client.role_get(AuthRoleGetRequest { role: role.clone() }).await?;
                Ok(format!(
                    "give the role {role} to the user {user}, who has: {}",
                    listed(&present)
                ))
            }
            UserCommand::RevokeRole { arguments } => {
                let [user, role] =
                    only(arguments.clone(), "user revoke-role requires user name and role name")?;
                let present = roles(&user).await?;
                if !present.contains(&role) {
                    return Err(Error::Etcd(EtcdError::RoleNotGranted).into());
                }
                Ok(format!(
                    "take the role {role} from the user {user}, who has: {}",
                    listed(&present)
                ))
            }
            UserCommand::Get { .. } | UserCommand::List { .. } => Err(no_dry_run()),
        }
    }
}

fn listed(roles: &[String]) -> String {
    if roles.is_empty() { "none".to_owned() } else { roles.join(", ") }
}

/// The name and the password of a new user.
fn named(argument: String, given: String, interactive: bool) -> Result<(String, String), Failure> {
    match argument.split_once(':') {
        _ if !given.is_empty() => Ok((argument, given)),
        Some(("", _)) => Err(Failure::bad_args("empty user name is not allowed")),
        Some((name, password)) => Ok((name.to_owned(), password.to_owned())),
        None => {
            let password = password::new(&argument, interactive)?;
            Ok((argument, password))
        }
    }
}

async fn change_password(
    global: &Global,
    name: String,
    interactive: bool,
) -> Result<AuthReply, Failure> {
    let password = password::new(&name, interactive)?;
    global.printer.allow(&MESSAGE_FORMATS)?;
    let request = AuthUserChangePasswordRequest { name, password, ..Default::default() };
    let answer = global.client()?.user_change_password(request).await?;
    Ok(AuthReply::done("Password updated", &answer, answer.header))
}

async fn grant(global: &Global, arguments: Vec<String>) -> Result<AuthReply, Failure> {
    let [user, role] = only(arguments, "user grant command requires user name and role name")?;
    global.printer.allow(&MESSAGE_FORMATS)?;
    let text = format!("Role {role} is granted to user {user}");
    let request = AuthUserGrantRoleRequest { user, role };
    let answer = global.client()?.user_grant_role(request).await?;
    Ok(AuthReply::done(text, &answer, answer.header))
}

async fn revoke(global: &Global, arguments: Vec<String>) -> Result<AuthReply, Failure> {
    let [name, role] = only(arguments, "user revoke-role requires user name and role name")?;
    global.printer.allow(&MESSAGE_FORMATS)?;
    let text = format!("Role {role} is revoked from user {name}");
    let request = AuthUserRevokeRoleRequest { name, role };
    let answer = global.client()?.user_revoke_role(request).await?;
    Ok(AuthReply::done(text, &answer, answer.header))
}

/// The arguments, if there are as many as the command needs.
pub(super) fn only<const N: usize>(
    arguments: Vec<String>,
    needs: &str,
) -> Result<[String; N], Failure> {
    let arguments = <[String; N]>::try_from(arguments);
    arguments.map_err(|_other_number| Failure::bad_args(format!("{needs} as its argument")))
}

async fn add(
    global: &Global,
    name: String,
    password: String,
    no_password: bool,
) -> Result<AuthReply, Failure> {
    global.printer.allow(&MESSAGE_FORMATS)?;
    let text = format!("User {name} created");
    let options = Some(UserAddOptions { no_password });
    let request = AuthUserAddRequest { name, password, options, ..Default::default() };
    let answer = global.client()?.user_add(request).await?;
    Ok(AuthReply::done(text, &answer, answer.header))
}

async fn get(global: &Global, name: String, detail: bool) -> Result<Outcome, Failure> {
    global.printer.allow(&CHANGE_FORMATS)?;
    let client = global.client()?;
    let answer = client.user_get(AuthUserGetRequest { name: name.clone() }).await?;
    let roles: String = answer.roles.iter().map(|role| format!(" {role}")).collect();
    let detail = detail && global.printer.format == Format::Simple;
    let mut lines = vec![format!("User: {name}")];
    if !detail {
        lines.push(format!("Roles:{roles}"));
    }
    let reply =
        AuthReply::listed(&lines, &answer, answer.header).with_names("roles", &answer.roles);
    let mut printed = reply.print(global.printer);
    if detail {
        for role in &answer.roles {
            let found = client.role_get(AuthRoleGetRequest { role: role.clone() }).await?;
            printed.push(b'\n');
            printed.extend(role::reply(role, &found).print(global.printer));
        }
    }
    Ok(Outcome::printed(printed))
}
