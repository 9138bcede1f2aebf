//! Users for measurements with authentication on.

use anyhow::Result;
use kvd_proto::authpb::Permission;
use kvd_proto::authpb::permission::Type;
use kvd_proto::etcdserverpb as pb;
use kvd_proto::etcdserverpb::auth_client::AuthClient;

use crate::connection::Connection;

/// The user that sends the load, and its password.
const USER: &str = "load";

/// Roles of this user. Each allows one range; only the last one allows the keys of the load.
const ROLES: usize = 20;

/// Creates the users `root` and [`USER`], turns authentication on, and returns a token of [`USER`].
pub(crate) async fn guard(url: &str) -> Result<String> {
    let mut auth = AuthClient::new(Connection::open(url).await?);
    for name in ["root", USER] {
        let (name, password) = (name.to_owned(), name.to_owned());
        auth.user_add(pb::AuthUserAddRequest { name, password, ..Default::default() }).await?;
    }
    let root = "root".to_owned();
    auth.user_grant_role(pb::AuthUserGrantRoleRequest { user: root.clone(), role: root }).await?;
    for number in 0..ROLES {
        let role = format!("role {number}");
        auth.role_add(pb::AuthRoleAddRequest { name: role.clone() }).await?;
        let (key, range_end) = match number + 1 == ROLES {
            // From `a` on.
            true => ("a".to_owned(), "\0".to_owned()),
            false => (format!("/{number:02}/"), format!("/{number:02}0")),
        };
        let (key, range_end) = (key.into(), range_end.into());
        let perm = Some(Permission { perm_type: Type::Readwrite.into(), key, range_end });
        let permit = pb::AuthRoleGrantPermissionRequest { name: role.clone(), perm };
        auth.role_grant_permission(permit).await?;
        let user = USER.to_owned();
        auth.user_grant_role(pb::AuthUserGrantRoleRequest { user, role }).await?;
    }
    auth.auth_enable(pb::AuthEnableRequest {}).await?;
    let login = pb::AuthenticateRequest { name: USER.to_owned(), password: USER.to_owned() };
    Ok(auth.authenticate(login).await?.into_inner().token)
}
