//! etcd's messages in its small buckets, and the parts that its log shares with them.

use bytes::Bytes;
use kvd_core::auth::{Permission, PermissionKind, Role, User};
use kvd_core::codec::DecodeError;
use kvd_core::command::{AlarmKind, ClusterVersion};
use kvd_core::ids::{Index, LeaseId, MemberId};
use kvd_core::lease::table::LeaseTerms;
use kvd_proto::authpb::{self, permission};
use kvd_proto::etcdserverpb::{AlarmMember, AlarmType};
use prost::Message;

/// etcd's `leasepb.Lease`.
#[derive(Message)]
struct Lease {
    #[prost(int64, tag = 1)]
    id: i64,
    #[prost(int64, tag = 2)]
    ttl_seconds: i64,
    #[prost(int64, tag = 3)]
    remaining_seconds: i64,
    /// The same, as a migration notes it. etcd skips this field: it would renew the lease only to the time in the one above.
    #[prost(int64, tag = 15)]
    noted_seconds: i64,
}

/// Reads a message. Its keys and values are slices of the input.
pub(crate) fn parse<M: Message + Default>(message: Bytes) -> Result<M, DecodeError> {
    M::decode(message).map_err(malformed)
}

pub(crate) fn malformed(_error: prost::DecodeError) -> DecodeError {
    DecodeError::Contradiction("a message of etcd is malformed")
}

pub(crate) fn text(bytes: &[u8]) -> Result<&str, DecodeError> {
    str::from_utf8(bytes).map_err(|_| DecodeError::Text)
}

/// Reads a version like `3.6.0`.
pub(crate) fn decode_version(text: &[u8]) -> Option<ClusterVersion> {
    let mut numbers = std::str::from_utf8(text).ok()?.split('.').map(|number| number.parse().ok());
    Some(ClusterVersion { major: numbers.next()??, minor: numbers.next()?? })
}

pub(crate) fn encode_alarm(member: MemberId, kind: AlarmKind) -> Vec<u8> {
    let alarm = match kind {
        AlarmKind::NoSpace => AlarmType::Nospace,
        AlarmKind::Corrupt => AlarmType::Corrupt,
    };
    AlarmMember { member_id: member.0, alarm: alarm.into() }.encode_to_vec()
}

pub(crate) fn decode_alarm(key: Bytes) -> Result<(MemberId, AlarmKind), DecodeError> {
    let AlarmMember { member_id, alarm } = parse(key)?;
    Ok((MemberId(member_id), alarm_kind(alarm)?))
}

pub(crate) fn alarm_kind(number: i32) -> Result<AlarmKind, DecodeError> {
    match AlarmType::try_from(number) {
        Ok(AlarmType::Nospace) => Ok(AlarmKind::NoSpace),
        Ok(AlarmType::Corrupt) => Ok(AlarmKind::Corrupt),
        _ => Err(DecodeError::Contradiction("an unknown kind of alarm")),
    }
}

pub(crate) fn encode_lease(id: LeaseId, terms: LeaseTerms) -> Vec<u8> {
    let LeaseTerms { ttl_seconds, remaining_seconds, .. } = terms;
    Lease { id: id.0, ttl_seconds, remaining_seconds, noted_seconds: 0 }.encode_to_vec()
}

/// Notes in a lease's message how many seconds it has left.
pub(crate) fn with_remaining(lease: &[u8], seconds: u64) -> Vec<u8> {
    // Of a repeated field, the last one counts.
    let note = Lease { noted_seconds: seconds.cast_signed(), ..Lease::default() };
    [lease, &note.encode_to_vec()].concat()
}

pub(crate) fn decode_lease(
    value: Bytes,
    granted_at: Index,
) -> Result<(LeaseId, LeaseTerms), DecodeError> {
    let Lease { id, ttl_seconds, remaining_seconds, noted_seconds } = parse(value)?;
    let remaining_seconds =
        if noted_seconds > 0 { noted_seconds } else { remaining_seconds.max(0) };
    Ok((LeaseId(id), LeaseTerms { ttl_seconds, granted_at, remaining_seconds }))
}

pub(crate) fn encode_user(name: &str, user: &User) -> Vec<u8> {
    let message = authpb::User {
        name: name.to_owned().into(),
        password: user.password.clone().unwrap_or_default().into(),
        roles: user.roles.iter().cloned().collect(),
        options: Some(authpb::UserAddOptions { no_password: user.password.is_none() }),
    };
    message.encode_to_vec()
}

pub(crate) fn decode_user(value: Bytes, password_set: u64) -> Result<User, DecodeError> {
    let authpb::User { password, roles, options, .. } = parse(value)?;
    let password = has_password(options).then_some(text(&password)?.to_owned());
    Ok(User { password, roles: roles.into_iter().collect(), password_set })
}

pub(crate) fn has_password(options: Option<authpb::UserAddOptions>) -> bool {
    options.is_none_or(|options| !options.no_password)
}

pub(crate) fn encode_role(name: &str, role: &Role) -> Vec<u8> {
    let key_permission = role.permissions.iter().cloned().map(encode_permission).collect();
    authpb::Role { name: name.to_owned().into(), key_permission }.encode_to_vec()
}

pub(crate) fn decode_role(value: Bytes) -> Result<Role, DecodeError> {
    let permissions = parse::<authpb::Role>(value)?.key_permission.into_iter();
    let mut permissions = permissions.map(decode_permission).collect::<Result<Vec<_>, _>>()?;
    permissions.sort_by(|a, b| (&a.key, &a.range_end).cmp(&(&b.key, &b.range_end)));
    Ok(Role::new(permissions))
}

fn encode_permission(Permission { kind, key, range_end }: Permission) -> authpb::Permission {
    let kind = match kind {
        PermissionKind::Read => permission::Type::Read,
        PermissionKind::Write => permission::Type::Write,
        PermissionKind::ReadWrite => permission::Type::Readwrite,
    };
    authpb::Permission { perm_type: kind.into(), key, range_end }
}

pub(crate) fn decode_permission(message: authpb::Permission) -> Result<Permission, DecodeError> {
    let kind = match permission::Type::try_from(message.perm_type) {
        Ok(permission::Type::Read) => PermissionKind::Read,
        Ok(permission::Type::Write) => PermissionKind::Write,
        Ok(permission::Type::Readwrite) => PermissionKind::ReadWrite,
        Err(_) => return Err(DecodeError::Contradiction("an unknown kind of permission")),
    };
    // Copies, because a slice would keep its whole page in memory.
    let key = Bytes::copy_from_slice(&message.key);
    Ok(Permission { kind, key, range_end: Bytes::copy_from_slice(&message.range_end) })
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

        let user =
            User { password: Some("hash".into()), roles: ["r".into()].into(), password_set: 9 };
        let encoded = encode_user("u", &user);
        assert_eq!(hex(&encoded), "0a01751204686173681a01722200");
        assert!(decode_user(encoded.into(), 9) == Ok(user));
        let user = User { password_set: 9, ..User::default() };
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
