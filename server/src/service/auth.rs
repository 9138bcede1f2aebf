//! The Auth service: users, roles and permissions.

use std::sync::Arc;

use axum::response::Response;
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
use kvd_proto::{authpb, etcdserverpb as pb};
use tonic::Status;

use super::convert::header;
use super::write::write_and_respond;
use crate::credentials::{Credentials, Password, secret};
use crate::grpc::one_request::OneRequest;
use crate::grpc::status;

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

    /// Answers a call of one of its methods.
    pub(super) async fn answer(&self, request: OneRequest<'_>) -> Result<Response, Status> {
        let caller = &request.caller;
        match request.name() {
            "Authenticate" => request.respond(self.authenticate(caller, request.decode()?).await?),
            "AuthStatus" => {
                let pb::AuthStatusRequest {} = request.decode()?;
                let ((enabled, auth_revision), header) = self.read(caller, AuthNow).await?;
                request.respond(pb::AuthStatusResponse { header, enabled, auth_revision })
            }
            "UserGet" => {
                let pb::AuthUserGetRequest { name } = request.decode()?;
                let (roles, header) = self.read(caller, UserNamed(name)).await?;
                request.respond(pb::AuthUserGetResponse { header, roles })
            }
            "UserList" => {
                let pb::AuthUserListRequest {} = request.decode()?;
                let (users, header) = self.read(caller, UserNames).await?;
                request.respond(pb::AuthUserListResponse { header, users })
            }
            "RoleGet" => {
                let pb::AuthRoleGetRequest { role } = request.decode()?;
                let (found, header) = self.read(caller, RoleNamed(role)).await?;
                let perm = found.into_iter().map(shown).collect();
                request.respond(pb::AuthRoleGetResponse { header, perm })
            }
            "RoleList" => {
                let pb::AuthRoleListRequest {} = request.decode()?;
                let (roles, header) = self.read(caller, RoleNames).await?;
                request.respond(pb::AuthRoleListResponse { header, roles })
            }
            _ => {
                let change = self.change(&request).await?;
                write_and_respond(&self.node, request, Command::Auth(change)).await
            }
        }
    }

    /// The change of users or roles that a request asks for.
    async fn change(&self, request: &OneRequest<'_>) -> Result<AuthChange, Status> {
        Ok(match request.name() {
            "AuthEnable" => {
                let pb::AuthEnableRequest {} = request.decode()?;
                let secret = secret().map_err(|error| Status::internal(error.to_string()))?;
                AuthChange::EnablePrivately { token_key: secret.to_vec().into() }
            }
            "AuthDisable" => {
                let pb::AuthDisableRequest {} = request.decode()?;
                AuthChange::Disable
            }
            "UserAdd" => self.new_user(request.decode()?).await?,
            "UserDelete" => {
                let pb::AuthUserDeleteRequest { name } = request.decode()?;
                AuthChange::UserDelete { name }
            }
            "UserChangePassword" => self.new_password(request.decode()?).await?,
            "UserGrantRole" => {
                let pb::AuthUserGrantRoleRequest { user, role } = request.decode()?;
                AuthChange::UserGrant { user, role }
            }
            "UserRevokeRole" => {
                let pb::AuthUserRevokeRoleRequest { name: user, role } = request.decode()?;
                AuthChange::UserRevoke { user, role }
            }
            "RoleAdd" => {
                let pb::AuthRoleAddRequest { name } = request.decode()?;
                AuthChange::RoleAdd { name }
            }
            "RoleDelete" => {
                let pb::AuthRoleDeleteRequest { role: name } = request.decode()?;
                AuthChange::RoleDelete { name }
            }
            "RoleGrantPermission" => {
                let pb::AuthRoleGrantPermissionRequest { name: role, perm } = request.decode()?;
                let missing = || status::rejected(Rejection::Auth(AuthError::PermissionNotGiven));
                AuthChange::RoleGrant {
                    role,
                    permission: perm.and_then(asked).ok_or_else(missing)?,
                }
            }
            "RoleRevokePermission" => {
                let pb::AuthRoleRevokePermissionRequest { role, key, range_end } =
                    request.decode()?;
                AuthChange::RoleRevoke { role, key, range_end }
            }
            _ => return Err(request.unknown()),
        })
    }

    async fn new_user(&self, request: pb::AuthUserAddRequest) -> Result<AuthChange, Status> {
        let pb::AuthUserAddRequest { name, password, options, .. } = request;
        // Checked again when the entry is applied. A client should not wait for a hash to be told this.
        if name.is_empty() {
            return Err(status::rejected(AuthError::UserEmpty.into()));
        }
        let password = match options.is_some_and(|options| options.no_password) {
            true => None,
            false => Some(self.hash(password).await?),
        };
        Ok(AuthChange::UserAdd { name, password })
    }

    async fn new_password(
        &self,
        request: pb::AuthUserChangePasswordRequest,
    ) -> Result<AuthChange, Status> {
        let pb::AuthUserChangePasswordRequest { name, password, hashed_password } = request;
        // As in etcd, a client may give the hash instead. It must not set the empty password that way.
        let password = match password.is_empty() && !hashed_password.is_empty() {
            true => given_hash(&hashed_password)?,
            false => self.hash(password).await?,
        };
        Ok(AuthChange::UserPassword { name, password })
    }

    async fn authenticate(
        &self,
        caller: &Caller,
        pb::AuthenticateRequest { name, password }: pb::AuthenticateRequest,
    ) -> Result<pb::AuthenticateResponse, Status> {
        let from = caller.client.as_ref().and_then(|client| client.address);
        let (name, password) = (self.credentials.login_name(name), Password::from(password));
        let token = self.credentials.log_in(&name, password, from).await;
        let token = token.map_err(|reason| {
            audit::note(caller, &format!("user {name}"), &reason.to_string());
            status::unidentified(reason)
        })?;
        Ok(pb::AuthenticateResponse { header: self.header(self.node.revision()), token })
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
