//! The encoding of users and roles, and of their changes. Only append new numbers.

use bytes::Bytes;

use super::DecodeError;
use super::wire::{Reader, Writer};
use crate::auth::{Auth, AuthChange, Permission, PermissionKind, Role, User};
use crate::ids::Index;

/// Version of the rows.
const VERSION: u8 = 1;

/// Version of the row of [`Auth`] itself if its secret is private, or was left out. The fields are the same.
const PRIVATE_KEY: u8 = 2;

/// Encodes the fields of [`Auth`] itself.
pub(crate) fn encode_auth(auth: &Auth) -> Bytes {
    let mut out = Writer::versioned(if auth.is_key_private { PRIVATE_KEY } else { VERSION });
    out.flag(auth.enabled);
    out.u64(auth.revision);
    out.u64(auth.switched_at.0);
    out.bytes(&auth.token_key);
    out.finish()
}

/// Decodes these fields into `auth`.
pub(crate) fn decode_auth(input: Bytes, auth: &mut Auth) -> Result<(), DecodeError> {
    auth.is_key_private = input.first() == Some(&PRIVATE_KEY);
    let version = if auth.is_key_private { PRIVATE_KEY } else { VERSION };
    let mut input = Reader::versioned(input, version)?;
    auth.enabled = input.flag("authentication")?;
    auth.revision = input.u64()?;
    auth.switched_at = Index(input.u64()?);
    auth.token_key = input.bytes()?;
    input.finish()
}

pub(crate) fn encode_user(user: &User) -> Bytes {
    let mut out = Writer::versioned(VERSION);
    out.option(user.password.as_ref(), |out, password| out.bytes(password.as_bytes()));
    out.u64(user.roles.len() as u64);
    user.roles.iter().for_each(|role| out.bytes(role.as_bytes()));
    out.u64(user.password_set);
    out.finish()
}

pub(crate) fn decode_user(input: Bytes) -> Result<User, DecodeError> {
    let mut input = Reader::versioned(input, VERSION)?;
    let password = input.option(Reader::string)?;
    let roles = input.strings()?.into_iter().collect();
    let user = User { password, roles, password_set: input.u64()? };
    input.finish()?;
    Ok(user)
}

pub(crate) fn encode_role(role: &Role) -> Bytes {
    let mut out = Writer::versioned(VERSION);
    out.u64(role.permissions.len() as u64);
    role.permissions.iter().for_each(|permission| write_permission(&mut out, permission));
    out.finish()
}

pub(crate) fn decode_role(input: Bytes) -> Result<Role, DecodeError> {
    let mut input = Reader::versioned(input, VERSION)?;
    let permissions = input.list(read_permission)?;
    input.finish()?;
    Ok(Role::new(permissions))
}

fn write_permission(out: &mut Writer, permission: &Permission) {
    out.u8(match permission.kind {
        PermissionKind::Read => 0,
        PermissionKind::Write => 1,
        PermissionKind::ReadWrite => 2,
    });
    out.bytes(&permission.key);
    out.bytes(&permission.range_end);
}

fn read_permission(input: &mut Reader) -> Result<Permission, DecodeError> {
    let kind = match input.u8()? {
        0 => PermissionKind::Read,
        1 => PermissionKind::Write,
        2 => PermissionKind::ReadWrite,
        found => return Err(DecodeError::Tag { what: "permission", found }),
    };
    Ok(Permission { kind, key: input.bytes()?, range_end: input.bytes()? })
}

pub(super) fn write_change(out: &mut Writer, change: &AuthChange) {
    match change {
        AuthChange::Enable { token_key } => {
            out.u8(1);
            out.bytes(token_key);
        }
        AuthChange::Disable => out.u8(2),
        AuthChange::UserAdd { name, password } => {
            out.u8(3);
            out.bytes(name.as_bytes());
            out.option(password.as_ref(), |out, password| out.bytes(password.as_bytes()));
        }
        AuthChange::UserDelete { name } => {
            out.u8(4);
            out.bytes(name.as_bytes());
        }
        AuthChange::UserPassword { name, password } => {
            out.u8(5);
            out.bytes(name.as_bytes());
            out.bytes(password.as_bytes());
        }
        AuthChange::UserGrant { user, role } | AuthChange::UserRevoke { user, role } => {
            out.u8(if matches!(change, AuthChange::UserGrant { .. }) { 6 } else { 7 });
            out.bytes(user.as_bytes());
            out.bytes(role.as_bytes());
        }
        AuthChange::RoleAdd { name } => {
            out.u8(8);
            out.bytes(name.as_bytes());
        }
        AuthChange::RoleDelete { name } => {
            out.u8(9);
            out.bytes(name.as_bytes());
        }
        AuthChange::RoleGrant { role, permission } => {
            out.u8(10);
            out.bytes(role.as_bytes());
            write_permission(out, permission);
        }
        AuthChange::RoleRevoke { role, key, range_end } => {
            out.u8(11);
            out.bytes(role.as_bytes());
            out.bytes(key);
            out.bytes(range_end);
        }
        AuthChange::EnablePrivately { token_key } => {
            out.u8(12);
            out.bytes(token_key);
        }
        AuthChange::ReplaceTokenKey { token_key } => {
            out.u8(13);
            out.bytes(token_key);
        }
    }
}

pub(super) fn read_change(input: &mut Reader) -> Result<AuthChange, DecodeError> {
    Ok(match input.u8()? {
        1 => AuthChange::Enable { token_key: input.bytes()? },
        2 => AuthChange::Disable,
        3 => AuthChange::UserAdd { name: input.string()?, password: input.option(Reader::string)? },
        4 => AuthChange::UserDelete { name: input.string()? },
        5 => AuthChange::UserPassword { name: input.string()?, password: input.string()? },
        6 => AuthChange::UserGrant { user: input.string()?, role: input.string()? },
        7 => AuthChange::UserRevoke { user: input.string()?, role: input.string()? },
        8 => AuthChange::RoleAdd { name: input.string()? },
        9 => AuthChange::RoleDelete { name: input.string()? },
        10 => {
            let role = input.string()?;
            AuthChange::RoleGrant { role, permission: read_permission(input)? }
        }
        11 => {
            let role = input.string()?;
            AuthChange::RoleRevoke { role, key: input.bytes()?, range_end: input.bytes()? }
        }
        12 => AuthChange::EnablePrivately { token_key: input.bytes()? },
        13 => AuthChange::ReplaceTokenKey { token_key: input.bytes()? },
        found => return Err(DecodeError::Tag { what: "change of users and roles", found }),
    })
}
