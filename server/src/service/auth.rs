//! The Auth service: users, roles and permissions.

use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use kvd_core::auth::{AuthChange, AuthError, Permission, PermissionKind};
use kvd_core::command::Command;
use kvd_core::ids::Revision;
use kvd_core::outcome::Rejection;
use kvd_core::query::{AuthNow, Query, RoleNamed, RoleNames, UserNamed, UserNames};
use kvd_member::node::Node;
use kvd_member::request::Consistency;
use kvd_member::{Caller, audit};
use kvd_proto::authpb::permission::Type;
use kvd_proto::etcdserverpb::auth_server::Auth;
use kvd_proto::{authpb, etcdserverpb as pb};
use tonic::{Request, Response, Status};

use super::convert::header;
use super::write::write;
use crate::credentials::{Credentials, Password, secret};
use crate::grpc::{caller, request_id, status};

/// Serves Auth.
pub(crate) struct AuthService {
    node: Arc<Node>,
    credentials: Arc<Credentials>,
}

impl AuthService {
    /// Serves Auth from this node.
    pub(crate) fn new(node: Arc<Node>, credentials: Arc<Credentials>) -> Self {
        Self { node, credentials }
    }

    /// Changes users or roles, and answers with what `answer` makes of the header.
    async fn change<T>(
        &self,
        caller: &Caller,
        change: AuthChange,
        answer: fn(Option<pb::ResponseHeader>) -> T,
    ) -> Result<Response<T>, Status> {
        let (applied, _share) = write(&self.node, caller, 0, Ok(Command::Auth(change))).await?;
        Ok(request_id::answer(answer(self.header(applied.revision)), applied.repeated))
    }

    async fn read<Q: Query>(
        &self,
        caller: &Caller,
        query: Q,
    ) -> Result<(Q::Answer, Option<pb::ResponseHeader>), Status> {
        let read = self.node.reader().read(caller, Consistency::Linearizable, query).await;
        let (answer, revision) = read.map_err(status::status)?;
        Ok((answer, self.header(revision)))
    }

    fn header(&self, revision: Revision) -> Option<pb::ResponseHeader> {
        header(self.node.header(), revision)
    }

    async fn hash(&self, password: String) -> Result<String, Status> {
        self.credentials.hash(password).await.map_err(status::unidentified)
    }
}

#[tonic::async_trait]
impl Auth for AuthService {
    async fn auth_enable(
        &self,
        request: Request<pb::AuthEnableRequest>,
    ) -> Result<Response<pb::AuthEnableResponse>, Status> {
        let secret = secret().map_err(|error| Status::internal(error.to_string()))?;
        let change = AuthChange::Enable { token_key: secret.to_vec().into() };
        self.change(&caller::of_write(&request)?, change, |header| pb::AuthEnableResponse {
            header,
        })
        .await
    }

    async fn auth_disable(
        &self,
        request: Request<pb::AuthDisableRequest>,
    ) -> Result<Response<pb::AuthDisableResponse>, Status> {
        self.change(&caller::of_write(&request)?, AuthChange::Disable, |header| {
            pb::AuthDisableResponse { header }
        })
        .await
    }

    async fn auth_status(
        &self,
        request: Request<pb::AuthStatusRequest>,
    ) -> Result<Response<pb::AuthStatusResponse>, Status> {
        let ((enabled, auth_revision), header) = self.read(&caller::of(&request)?, AuthNow).await?;
        Ok(Response::new(pb::AuthStatusResponse { header, enabled, auth_revision }))
    }

    async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> Result<Response<pb::AuthenticateResponse>, Status> {
        let caller = caller::of(&request)?;
        let from = caller.client.as_ref().and_then(|client| client.address);
        let pb::AuthenticateRequest { name, password } = request.into_inner();
        let (name, password) = (self.credentials.login_name(name), Password::from(password));
        let token = self.credentials.log_in(&name, password, from).await;
        let token = token.map_err(|reason| {
            audit::note(&caller, &format!("user {name}"), &reason.to_string());
            status::unidentified(reason)
        })?;
        let header = self.header(self.node.revision());
        Ok(Response::new(pb::AuthenticateResponse { header, token }))
    }

    async fn user_add(
        &self,
        request: Request<pb::AuthUserAddRequest>,
    ) -> Result<Response<pb::AuthUserAddResponse>, Status> {
        let caller = caller::of_write(&request)?;
        let pb::AuthUserAddRequest { name, password, options, .. } = request.into_inner();
        // Checked again when the entry is applied. Nobody should wait for a hash to be told this.
        if name.is_empty() {
            return Err(status::rejected(AuthError::UserEmpty.into()));
        }
        let password = match options.is_some_and(|options| options.no_password) {
            true => None,
            false => Some(self.hash(password).await?),
        };
        self.change(&caller, AuthChange::UserAdd { name, password }, |header| {
            pb::AuthUserAddResponse { header }
        })
        .await
    }

    async fn user_get(
        &self,
        request: Request<pb::AuthUserGetRequest>,
    ) -> Result<Response<pb::AuthUserGetResponse>, Status> {
        let caller = caller::of(&request)?;
        let (roles, header) = self.read(&caller, UserNamed(request.into_inner().name)).await?;
        Ok(Response::new(pb::AuthUserGetResponse { header, roles }))
    }

    async fn user_list(
        &self,
        request: Request<pb::AuthUserListRequest>,
    ) -> Result<Response<pb::AuthUserListResponse>, Status> {
        let (users, header) = self.read(&caller::of(&request)?, UserNames).await?;
        Ok(Response::new(pb::AuthUserListResponse { header, users }))
    }

    async fn user_delete(
        &self,
        request: Request<pb::AuthUserDeleteRequest>,
    ) -> Result<Response<pb::AuthUserDeleteResponse>, Status> {
        let caller = caller::of_write(&request)?;
        let change = AuthChange::UserDelete { name: request.into_inner().name };
        self.change(&caller, change, |header| pb::AuthUserDeleteResponse { header }).await
    }

    async fn user_change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> Result<Response<pb::AuthUserChangePasswordResponse>, Status> {
        let caller = caller::of_write(&request)?;
        let pb::AuthUserChangePasswordRequest { name, password, hashed_password } =
            request.into_inner();
        // As in etcd, a client may give the hash instead. It must not set the empty password that way.
        let password = match password.is_empty() && !hashed_password.is_empty() {
            true => given_hash(&hashed_password)?,
            false => self.hash(password).await?,
        };
        self.change(&caller, AuthChange::UserPassword { name, password }, |header| {
            pb::AuthUserChangePasswordResponse { header }
        })
        .await
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> Result<Response<pb::AuthUserGrantRoleResponse>, Status> {
        let caller = caller::of_write(&request)?;
        let pb::AuthUserGrantRoleRequest { user, role } = request.into_inner();
        self.change(&caller, AuthChange::UserGrant { user, role }, |header| {
            pb::AuthUserGrantRoleResponse { header }
        })
        .await
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> Result<Response<pb::AuthUserRevokeRoleResponse>, Status> {
        let caller = caller::of_write(&request)?;
        let pb::AuthUserRevokeRoleRequest { name: user, role } = request.into_inner();
        self.change(&caller, AuthChange::UserRevoke { user, role }, |header| {
            pb::AuthUserRevokeRoleResponse { header }
        })
        .await
    }

    async fn role_add(
        &self,
        request: Request<pb::AuthRoleAddRequest>,
    ) -> Result<Response<pb::AuthRoleAddResponse>, Status> {
        let caller = caller::of_write(&request)?;
        let change = AuthChange::RoleAdd { name: request.into_inner().name };
        self.change(&caller, change, |header| pb::AuthRoleAddResponse { header }).await
    }

    async fn role_get(
        &self,
        request: Request<pb::AuthRoleGetRequest>,
    ) -> Result<Response<pb::AuthRoleGetResponse>, Status> {
        let caller = caller::of(&request)?;
        let (found, header) = self.read(&caller, RoleNamed(request.into_inner().role)).await?;
        let perm = found.into_iter().map(shown).collect();
        Ok(Response::new(pb::AuthRoleGetResponse { header, perm }))
    }

    async fn role_list(
        &self,
        request: Request<pb::AuthRoleListRequest>,
    ) -> Result<Response<pb::AuthRoleListResponse>, Status> {
        let (roles, header) = self.read(&caller::of(&request)?, RoleNames).await?;
        Ok(Response::new(pb::AuthRoleListResponse { header, roles }))
    }

    async fn role_delete(
        &self,
        request: Request<pb::AuthRoleDeleteRequest>,
    ) -> Result<Response<pb::AuthRoleDeleteResponse>, Status> {
        let caller = caller::of_write(&request)?;
        let change = AuthChange::RoleDelete { name: request.into_inner().role };
        self.change(&caller, change, |header| pb::AuthRoleDeleteResponse { header }).await
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> Result<Response<pb::AuthRoleGrantPermissionResponse>, Status> {
        let caller = caller::of_write(&request)?;
        let pb::AuthRoleGrantPermissionRequest { name: role, perm } = request.into_inner();
        let permission = perm.and_then(asked).ok_or(AuthError::PermissionNotGiven);
        let permission = permission.map_err(|error| status::rejected(Rejection::Auth(error)))?;
        self.change(&caller, AuthChange::RoleGrant { role, permission }, |header| {
            pb::AuthRoleGrantPermissionResponse { header }
        })
        .await
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> Result<Response<pb::AuthRoleRevokePermissionResponse>, Status> {
        let caller = caller::of_write(&request)?;
        let pb::AuthRoleRevokePermissionRequest { role, key, range_end } = request.into_inner();
        let change = AuthChange::RoleRevoke { role, key, range_end };
        self.change(&caller, change, |header| pb::AuthRoleRevokePermissionResponse { header }).await
    }
}

/// The hash that a client gives instead of a password.
fn given_hash(base64: &str) -> Result<String, Status> {
    let hash = BASE64_STANDARD.decode(base64).ok().and_then(|hash| String::from_utf8(hash).ok());
    hash.filter(|hash| hash.parse::<bcrypt::HashParts>().is_ok())
        .ok_or_else(|| Status::invalid_argument("kvd: hashedPassword is no bcrypt hash in base64"))
}

/// A permission that a client gives; `None` if it is of no known kind.
fn asked(permission: authpb::Permission) -> Option<Permission> {
    let kind = match Type::try_from(permission.perm_type).ok()? {
        Type::Read => PermissionKind::Read,
        Type::Write => PermissionKind::Write,
        Type::Readwrite => PermissionKind::ReadWrite,
    };
    Some(Permission { kind, key: permission.key, range_end: permission.range_end })
}

fn shown(permission: Permission) -> authpb::Permission {
    let kind = match permission.kind {
        PermissionKind::Read => Type::Read,
        PermissionKind::Write => Type::Write,
        PermissionKind::ReadWrite => Type::Readwrite,
    };
    let Permission { key, range_end, .. } = permission;
    authpb::Permission { perm_type: kind.into(), key, range_end }
}
