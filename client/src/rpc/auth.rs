//! Authentication: users, roles and permissions.

use kvd_proto::etcdserverpb::auth_client::AuthClient;
use kvd_proto::etcdserverpb::{
    AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse,
    AuthRoleAddRequest, AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse,
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest,
    AuthRoleGrantPermissionResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse, AuthStatusRequest,
    AuthStatusResponse, AuthUserAddRequest, AuthUserAddResponse, AuthUserChangePasswordRequest,
    AuthUserChangePasswordResponse, AuthUserDeleteRequest, AuthUserDeleteResponse,
    AuthUserGetRequest, AuthUserGetResponse, AuthUserGrantRoleRequest, AuthUserGrantRoleResponse,
    AuthUserListRequest, AuthUserListResponse, AuthUserRevokeRoleRequest,
    AuthUserRevokeRoleResponse, AuthenticateRequest, AuthenticateResponse,
};

use super::unary;
use crate::client::{Call, Client};
use crate::error::Error;

unary! { AuthClient:
    /// Turns authentication on.
    writes auth_enable(AuthEnableRequest) -> AuthEnableResponse;
    /// Turns authentication off.
    writes auth_disable(AuthDisableRequest) -> AuthDisableResponse;
    /// Returns whether authentication is on.
    reads auth_status(AuthStatusRequest) -> AuthStatusResponse;
    /// Exchanges a password for a token.
    reads authenticate(AuthenticateRequest) -> AuthenticateResponse;
    /// Adds a user.
    writes user_add(AuthUserAddRequest) -> AuthUserAddResponse;
    /// Returns the roles of a user.
    reads user_get(AuthUserGetRequest) -> AuthUserGetResponse;
    /// Lists all users.
    reads user_list(AuthUserListRequest) -> AuthUserListResponse;
    /// Deletes a user.
    writes user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse;
    /// Changes a user's password.
    writes user_change_password(AuthUserChangePasswordRequest) -> AuthUserChangePasswordResponse;
    /// Grants a role to a user.
    writes user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse;
    /// Revokes a role from a user.
    writes user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse;
    /// Adds a role.
    writes role_add(AuthRoleAddRequest) -> AuthRoleAddResponse;
    /// Returns the permissions of a role.
    reads role_get(AuthRoleGetRequest) -> AuthRoleGetResponse;
    /// Lists all roles.
    reads role_list(AuthRoleListRequest) -> AuthRoleListResponse;
    /// Deletes a role.
    writes role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse;
    /// Grants a permission to a role.
    writes role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse;
    /// Revokes a permission from a role.
    writes role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse;
}
