//! etcd's messages in its small buckets, in protobuf's wire form.

use bytes::Bytes;

use crate::auth::{Permission, PermissionKind, Role, User};
use crate::codec::wire::{Reader, put_varint};
use crate::codec::{DecodeError, alarm_kind, alarm_number};
use crate::command::{AlarmKind, ClusterVersion};
use crate::ids::{Index, LeaseId, MemberId};
use crate::lease::table::LeaseTerms;

/// Protobuf's wire types of numbers and of length-prefixed fields.
const NUMBER: u64 = 0;
const LENGTH: u64 = 2;

/// A message that is being encoded.
#[derive(Default)]
pub(super) struct Message(pub(super) Vec<u8>);

impl Message {
    /// Adds a number, which is left out if it is zero.
    pub(super) fn number(mut self, field: u64, value: u64) -> Self {
        if value != 0 {
            put_varint(&mut self.0, field << 3 | NUMBER);
            put_varint(&mut self.0, value);
        }
        self
    }

    /// Adds bytes, which are left out if there are none.
    pub(super) fn bytes(self, field: u64, value: &[u8]) -> Self {
        if value.is_empty() { self } else { self.item(field, value) }
    }

    /// Adds an item of a list, or a message inside this one.
    pub(super) fn item(mut self, field: u64, value: &[u8]) -> Self {
        put_varint(&mut self.0, field << 3 | LENGTH);
        put_varint(&mut self.0, value.len() as u64);
        self.0.extend_from_slice(value);
        self
    }
}

/// A field of a message.
#[derive(Debug)]
pub(super) enum Field {
    Number(u64),
    Bytes(Bytes),
}

/// Reads a message field by field.
pub(super) fn read(
    message: Bytes,
    mut take: impl FnMut(u64, Field) -> Result<(), DecodeError>,
) -> Result<(), DecodeError> {
    let mut input = Reader::new(message);
    while input.remaining() > 0 {
        let tag = input.u64()?;
        let field = match tag & 7 {
            NUMBER => Field::Number(input.u64()?),
            LENGTH => Field::Bytes(input.bytes()?),
            _ => return Err(DecodeError::Contradiction("a field of etcd's has an unknown type")),
        };
        take(tag >> 3, field)?;
    }
    Ok(())
}

/// Reads a text.
pub(super) fn text(bytes: &Bytes) -> Result<String, DecodeError> {
    String::from_utf8(bytes.to_vec()).map_err(|_| DecodeError::Text)
}

/// Reads a version like `3.6.0`.
pub(super) fn decode_version(text: &[u8]) -> Option<ClusterVersion> {
    let mut numbers = std::str::from_utf8(text).ok()?.split('.').map(|number| number.parse().ok());
    Some(ClusterVersion { major: numbers.next()??, minor: numbers.next()?? })
}

pub(super) fn encode_alarm(member: MemberId, kind: AlarmKind) -> Vec<u8> {
    Message::default().number(1, member.0).number(2, alarm_number(kind).into()).0
}

pub(super) fn decode_alarm(key: Bytes) -> Result<(MemberId, AlarmKind), DecodeError> {
    let (mut member, mut kind) = (MemberId(0), 0);
    read(key, |field, value| {
        match (field, value) {
            (1, Field::Number(number)) => member = MemberId(number),
            (2, Field::Number(number)) => kind = number,
            _ => {}
        }
        Ok(())
    })?;
    Ok((member, alarm_kind(u8::try_from(kind).map_err(|_| DecodeError::Varint)?)?))
}

pub(super) fn encode_lease(id: LeaseId, terms: LeaseTerms) -> Vec<u8> {
    let numbers = [id.0, terms.ttl_seconds, terms.remaining_seconds].map(i64::cast_unsigned);
    Message::default().number(1, numbers[0]).number(2, numbers[1]).number(3, numbers[2]).0
}

/// Notes in a lease's message how many seconds it has left.
#[must_use]
pub fn with_remaining(lease: &[u8], seconds: u64) -> Vec<u8> {
    // Of a repeated field, the last one counts.
    Message(lease.to_vec()).number(3, seconds).0
}

pub(super) fn decode_lease(
    value: Bytes,
    granted_at: Index,
) -> Result<(LeaseId, LeaseTerms), DecodeError> {
    let mut terms = LeaseTerms { ttl_seconds: 0, granted_at, remaining_seconds: 0 };
    let mut id = LeaseId(0);
    read(value, |field, value| {
        match (field, value) {
            (1, Field::Number(number)) => id = LeaseId(number.cast_signed()),
            (2, Field::Number(number)) => terms.ttl_seconds = number.cast_signed(),
            (3, Field::Number(number)) => terms.remaining_seconds = number.cast_signed().max(0),
            _ => {}
        }
        Ok(())
    })?;
    Ok((id, terms))
}

pub(super) fn encode_user(name: &str, user: &User) -> Vec<u8> {
    let password = user.password.as_deref().unwrap_or_default();
    let message = Message::default().bytes(1, name.as_bytes()).bytes(2, password.as_bytes());
    let message = user.roles.iter().fold(message, |message, role| message.item(3, role.as_bytes()));
    let options = Message::default().number(1, user.password.is_none().into());
    message.item(4, &options.0).0
}

pub(super) fn decode_user(value: Bytes, password_set: u64) -> Result<User, DecodeError> {
    let (mut password, mut roles, mut has_password) = (String::new(), Vec::new(), true);
    read(value, |field, value| {
        match (field, value) {
            (2, Field::Bytes(bytes)) => password = text(&bytes)?,
            (3, Field::Bytes(bytes)) => roles.push(text(&bytes)?),
            (4, Field::Bytes(options)) => read(options, |field, value| {
                has_password &= !matches!((field, value), (1, Field::Number(1)));
                Ok(())
            })?,
            _ => {}
        }
        Ok(())
    })?;
    Ok(User::new(has_password.then_some(password), roles.into_iter().collect(), password_set))
}

pub(super) fn encode_role(name: &str, role: &Role) -> Vec<u8> {
    let message = Message::default().bytes(1, name.as_bytes());
    let permissions = role.permissions.iter();
    let add = |message: Message, permission| message.item(2, &encode_permission(permission));
    permissions.fold(message, add).0
}

pub(super) fn decode_role(value: Bytes) -> Result<Role, DecodeError> {
    let mut permissions = Vec::new();
    read(value, |field, value| {
        if let (2, Field::Bytes(permission)) = (field, value) {
            permissions.push(decode_permission(permission)?);
        }
        Ok(())
    })?;
    permissions.sort_by(|a, b| (&a.key, &a.range_end).cmp(&(&b.key, &b.range_end)));
    Ok(Role::new(permissions))
}

fn encode_permission(permission: &Permission) -> Vec<u8> {
    let kind = match permission.kind {
        PermissionKind::Read => 0,
        PermissionKind::Write => 1,
        PermissionKind::ReadWrite => 2,
    };
    let message = Message::default().number(1, kind).bytes(2, &permission.key);
    message.bytes(3, &permission.range_end).0
}

pub(super) fn decode_permission(value: Bytes) -> Result<Permission, DecodeError> {
    let (key, range_end) = (Bytes::new(), Bytes::new());
    let mut permission = Permission { kind: PermissionKind::Read, key, range_end };
    read(value, |field, value| {
        match (field, value) {
            (1, Field::Number(0)) => {}
            (1, Field::Number(1)) => permission.kind = PermissionKind::Write,
            (1, Field::Number(2)) => permission.kind = PermissionKind::ReadWrite,
            (1, _) => return Err(DecodeError::Contradiction("an unknown kind of permission")),
            (2, Field::Bytes(key)) => permission.key = Bytes::copy_from_slice(&key),
            (3, Field::Bytes(end)) => permission.range_end = Bytes::copy_from_slice(&end),
            _ => {}
        }
        Ok(())
    })?;
    Ok(permission)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// As etcd 3.5 has them in its database.
    #[test]
    fn messages_are_etcds() {
        let terms = LeaseTerms { ttl_seconds: 60, granted_at: Index(3), remaining_seconds: 7 };
        let lease = encode_lease(LeaseId(300), terms);
        assert_eq!(hex(&lease), "08ac02103c1807");
        let later = with_remaining(&lease, 5);
        assert_eq!(decode_lease(lease.into(), Index(3)), Ok((LeaseId(300), terms)));
        let alarm = encode_alarm(MemberId(5), AlarmKind::NoSpace);
        assert_eq!(hex(&alarm), "08051001");
        assert_eq!(decode_alarm(alarm.into()), Ok((MemberId(5), AlarmKind::NoSpace)));
        let terms = LeaseTerms { remaining_seconds: 5, ..terms };
        assert_eq!(decode_lease(later.into(), Index(3)), Ok((LeaseId(300), terms)));

        let user = User::new(Some("hash".to_owned()), ["r".to_owned()].into(), 9);
        let encoded = encode_user("u", &user);
        assert_eq!(hex(&encoded), "0a01751204686173681a01722200");
        assert!(decode_user(encoded.into(), 9) == Ok(user));
        let user = User::new(None, Default::default(), 9);
        let encoded = encode_user("u", &user);
        assert_eq!(hex(&encoded), "0a017522020801");
        assert!(decode_user(encoded.into(), 9) == Ok(user));

        let (key, range_end) = (Bytes::from_static(b"a"), Bytes::from_static(b"b"));
        let permission = Permission { kind: PermissionKind::ReadWrite, key, range_end };
        let role = Role::new(vec![permission]);
        let encoded = encode_role("r", &role);
        assert_eq!(hex(&encoded), "0a0172120808021201611a0162");
        assert_eq!(decode_role(encoded.into()), Ok(role));
    }
}
