//! `role`: manages roles and their permissions.

use std::ffi::OsString;

use bytes::Bytes;
use clap::{Args, Subcommand};
use kvd_client::proto::authpb::Permission;
use kvd_client::proto::authpb::permission::Type;
use kvd_client::proto::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest, AuthRoleGetResponse,
    AuthRoleGrantPermissionRequest, AuthRoleListRequest, AuthRoleRevokePermissionRequest,
};
use kvd_client::{Error, EtcdError, FROM_KEY, prefix_end};

use super::reply::AuthReply;
use super::user::only;
use crate::command::{DryRun, Needs, Run, bytes_of, no_dry_run};
use crate::failure::Failure;
use crate::global::Global;
use crate::output::terminal::inline;
use crate::output::{MESSAGE_FORMATS, Outcome};

/// Manage roles and their permissions
#[derive(Args)]
#[command(disable_help_subcommand = true)]
#[command(after_help = "\
Example:
  kvctl role add reader
  kvctl role grant-permission reader read --prefix /config/
  kvctl user add alice --no-password  # known by the name in a certificate
  kvctl user grant-role alice reader
  kvctl auth can alice get /config/color")]
pub(crate) struct Role {
    #[command(subcommand)]
    command: RoleCommand,
}

#[derive(Subcommand)]
enum RoleCommand {
    /// Add a role
    Add {
        #[arg(value_name = "NAME")]
        arguments: Vec<String>,
    },
    /// Delete a role, and revoke it from all users
    Delete {
        #[arg(value_name = "NAME")]
        arguments: Vec<String>,
    },
    /// Show the permissions of a role
    Get {
        #[arg(value_name = "NAME")]
        arguments: Vec<String>,
    },
    /// List all roles
    List {
        #[arg(hide = true)]
        arguments: Vec<String>,
    },
    /// Allow a role to read or write a key or a range of keys
    GrantPermission {
        /// Role, `read`, `write` or `readwrite`, and keys
        #[arg(value_name = "ROLE TYPE KEY [END]")]
        arguments: Vec<OsString>,
        #[command(flatten)]
        keys: Keys,
    },
    /// Revoke a permission from a role
    RevokePermission {
        /// Role, and keys as they were granted
        #[arg(value_name = "ROLE KEY [END]")]
        arguments: Vec<OsString>,
        #[command(flatten)]
        keys: Keys,
    },
}

#[derive(Args)]
struct Keys {
    /// All keys with this prefix
    #[arg(long)]
    prefix: bool,
    /// All keys from this one on
    #[arg(long)]
    from_key: bool,
}

impl Run for Role {
    const NEEDS: Needs = Needs::Answer;
    const DRY_RUN: DryRun<Self> =
        DryRun::Would(|it, global| Box::pin(async { it.preview(global).await.map(inline) }));

    async fn run(self, global: &Global) -> Result<Outcome, Failure> {
        let reply = match self.command {
            RoleCommand::Add { arguments } => {
                let [name] = only(arguments, "role add command requires role name")?;
                global.printer.allow(&MESSAGE_FORMATS)?;
                let text = format!("Role {name} created");
                let answer = global.client()?.role_add(AuthRoleAddRequest { name }).await?;
                AuthReply::done(text, &answer, answer.header)
            }
            RoleCommand::Delete { arguments } => {
                let [role] = only(arguments, "role delete command requires role name")?;
                global.printer.allow(&MESSAGE_FORMATS)?;
                let text = format!("Role {role} deleted");
                let answer = global.client()?.role_delete(AuthRoleDeleteRequest { role }).await?;
                AuthReply::done(text, &answer, answer.header)
            }
            RoleCommand::Get { arguments } => {
                let [name] = only(arguments, "role get command requires role name")?;
                global.printer.allow(&MESSAGE_FORMATS)?;
                let request = AuthRoleGetRequest { role: name.clone() };
                reply(&name, &global.client()?.role_get(request).await?)
            }
            RoleCommand::List { arguments } => {
                if !arguments.is_empty() {
                    return Err(Failure::bad_args("role list command requires no arguments"));
                }
                global.printer.allow(&MESSAGE_FORMATS)?;
                let answer = global.client()?.role_list(AuthRoleListRequest {}).await?;
                let reply = AuthReply::listed(&answer.roles, &answer, answer.header);
                reply.with_names("roles", &answer.roles)
            }
            RoleCommand::GrantPermission { arguments, keys } => {
                grant(global, &arguments, &keys).await?
            }
            RoleCommand::RevokePermission { arguments, keys } => {
                revoke(global, &arguments, &keys).await?
            }
        };
        Ok(Outcome::printed(reply.print(global.printer)))
    }
}

impl Role {
    /// The change that the command would make.
    async fn preview(&self, global: &Global) -> Result<String, Failure> {
        let client = global.client()?;
        let permissions = async |role: &str| {
            let request = AuthRoleGetRequest { role: role.to_owned() };
            Ok::<_, Failure>(client.role_get(request).await?.perm)
        };
        match &self.command {
            RoleCommand::Add { arguments } => {
                let [name] = only(arguments.clone(), "role add command requires role name")?;
                let roles = client.role_list(AuthRoleListRequest {}).await?.roles;
                if roles.contains(&name) {
                    return Err(Error::Etcd(EtcdError::RoleAlreadyExist).into());
                }
                Ok(format!("add the role {name}"))
            }
            RoleCommand::Delete { arguments } => {
                let [name] = only(arguments.clone(), "role delete command requires role name")?;
                let count = permissions(&name).await?.len();
                Ok(format!(
                    "delete the role {name} with {count} permissions, and take it from all users"
                ))
            }
            RoleCommand::GrantPermission { arguments, keys } => {
                let request = granted(arguments, keys)?;
                permissions(&request.name).await?;
                let perm = request.perm.unwrap_or_default();
                let (kind, keys) =
                    (perm.perm_type().as_str_name(), described(&perm.key, &perm.range_end));
                Ok(format!("allow the role {} to {} the {keys}", request.name, kind.to_lowercase()))
            }
            RoleCommand::RevokePermission { arguments, keys } => {
                let AuthRoleRevokePermissionRequest { role, key, range_end } =
                    revoked(arguments, keys)?;
                let is_it = |perm: &Permission| perm.key == key && perm.range_end == range_end;
                if !permissions(&role).await?.iter().any(is_it) {
                    return Err(Error::Etcd(EtcdError::PermissionNotGranted).into());
                }
                Ok(format!(
                    "take the permission of the {} from the role {role}",
                    described(&key, &range_end)
                ))
            }
            RoleCommand::Get { .. } | RoleCommand::List { .. } => Err(no_dry_run()),
        }
    }
}

async fn grant(global: &Global, arguments: &[OsString], keys: &Keys) -> Result<AuthReply, Failure> {
    let request = granted(arguments, keys)?;
    global.printer.allow(&MESSAGE_FORMATS)?;
    let updated = format!("Role {} updated", request.name);
    let answer = global.client()?.role_grant_permission(request).await?;
    Ok(AuthReply::done(updated, &answer, answer.header))
}

fn granted(arguments: &[OsString], keys: &Keys) -> Result<AuthRoleGrantPermissionRequest, Failure> {
    let (role, kind, range) = match arguments {
        [role, kind, range @ ..] if !range.is_empty() => (role, kind, range),
        _ => {
            return Err(missing("role grant command requires role name, permission type, and key"));
        }
    };
    let kind = kind.to_string_lossy();
    let perm_type = match kind.to_lowercase().as_str() {
        "read" => Type::Read,
        "write" => Type::Write,
        "readwrite" => Type::Readwrite,
        _ => return Err(Failure::bad_args(format!("invalid permission type: {kind}"))),
    };
    let (key, range_end) = keys.range(range)?;
    let perm = Some(Permission { perm_type: perm_type.into(), key, range_end });
    Ok(AuthRoleGrantPermissionRequest { name: text(role)?, perm })
}

async fn revoke(
    global: &Global,
    arguments: &[OsString],
    keys: &Keys,
) -> Result<AuthReply, Failure> {
    let request = revoked(arguments, keys)?;
    global.printer.allow(&MESSAGE_FORMATS)?;
    // The key as it was typed: the request has a zero byte in place of an empty key.
    let what = described(&arguments.get(1).map(bytes_of).unwrap_or_default(), &request.range_end);
    let revoked = format!("Permission of {what} is revoked from role {}", request.role);
    let answer = global.client()?.role_revoke_permission(request).await?;
    Ok(AuthReply::done(revoked, &answer, answer.header))
}

fn revoked(
    arguments: &[OsString],
    keys: &Keys,
) -> Result<AuthRoleRevokePermissionRequest, Failure> {
    let (role, range) = match arguments {
        [role, range @ ..] if !range.is_empty() => (role, range),
        _ => return Err(missing("role revoke-permission command requires role name and key")),
    };
    let (key, range_end) = keys.range(range)?;
    Ok(AuthRoleRevokePermissionRequest { role: text(role)?, key, range_end })
}

impl Keys {
    /// The key and the end of the range that the arguments and flags describe.
    fn range(&self, arguments: &[OsString]) -> Result<(Bytes, Bytes), Failure> {
        if self.prefix && self.from_key {
            let text = "--from-key and --prefix flags are mutually exclusive";
            return Err(Failure::bad_args(text));
        }
        let keys: Vec<Bytes> = arguments.iter().map(bytes_of).collect();
        let flag = if self.prefix { "--prefix" } else { "--from-key" };
        let first = |key: &Bytes| match key.is_empty() {
            true => Bytes::from_static(b"\0"),
            false => key.clone(),
        };
        match keys.as_slice() {
            [key] if self.prefix => Ok((first(key), prefix_end(key))),
            [key] if self.from_key => Ok((first(key), FROM_KEY)),
            [key] => Ok((first(key), Bytes::new())),
            _ if self.prefix || self.from_key => {
                Err(Failure::bad_args(format!("unexpected endkey argument with {flag} flag")))
            }
            [key, end, ..] => Ok((key.clone(), end.clone())),
            [] => Ok((Bytes::new(), Bytes::new())),
        }
    }
}

/// Formats a role with its permissions.
pub(super) fn reply(role: &str, found: &AuthRoleGetResponse) -> AuthReply {
    let mut text = format!("Role {}", inline(role));
    for (title, kind) in [("KV Read:", Type::Read), ("KV Write:", Type::Write)] {
        text.push_str(&format!("\n{title}"));
        let allows = |one: &&Permission| [kind, Type::Readwrite].contains(&one.perm_type());
        for permission in found.perm.iter().filter(allows) {
            let Permission { key, range_end, .. } = permission;
            text.push_str(&match range_end.is_empty() {
                true => format!("\n\t{}", inline(key)),
                false if !key.is_empty() && prefix_end(key) == range_end => {
                    format!("\n\t{} (prefix {})", interval(key, range_end), inline(key))
                }
                false => format!("\n\t{}", interval(key, range_end)),
            });
        }
    }
    AuthReply::shown(text, found, found.header).with_permissions(&found.perm)
}

fn described(key: &[u8], end: &[u8]) -> String {
    match end.is_empty() {
        true => format!("key {}", inline(key)),
        false => format!("range {}", interval(key, end)),
    }
}

fn interval(key: &[u8], end: &[u8]) -> String {
    match end {
        b"\0" => format!("[{}, <open ended>", inline(key)),
        end => format!("[{}, {})", inline(key), inline(end)),
    }
}

fn text(name: &OsString) -> Result<String, Failure> {
    let name = name.to_str().map(str::to_owned);
    name.ok_or_else(|| Failure::bad_args("the name of a role is UTF-8"))
}

fn missing(needs: &str) -> Failure {
    Failure::bad_args(format!("{needs} [endkey] as its argument"))
}
