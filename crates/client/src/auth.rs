//! etcd's Auth API: users, roles, and enabling authentication.

use crate::client::Client;
use crate::error::{Error, EtcdFault};
use crate::kv::Keys;
use crate::proto::authpb::{Permission, permission};
use crate::proto::etcdserverpb as pb;

/// The user of a login that only asks whether authentication is enabled. It appears in etcd's log.
const PROBE_USER: &str = "rekindle-checks-whether-auth-is-enabled";

/// The authentication state of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AuthStatus {
    /// Whether authentication is enabled.
    pub enabled: bool,
    /// The auth revision, which increases with each change of users or roles.
    pub auth_revision: u64,
}

/// The permission that a role has for a range of keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Access {
    /// Permission to read.
    Read,
    /// Permission to write.
    Write,
    /// Permission to read and to write.
    ReadWrite,
}

impl From<Access> for permission::Type {
    fn from(access: Access) -> Self {
        match access {
            Access::Read => Self::Read,
            Access::Write => Self::Write,
            Access::ReadWrite => Self::Readwrite,
        }
    }
}

impl Client {
    /// Gets the authentication state. Fails over as a read.
    ///
    /// # Errors
    /// [`Error::Rpc`] with [`Code::Unimplemented`](crate::Code::Unimplemented) from etcd 3.4, which
    /// does not have this method.
    pub async fn auth_status(&self) -> Result<AuthStatus, Error> {
        let pb::AuthStatusResponse { enabled, auth_revision, .. } =
            self.read(&pb::AUTH_STATUS, pb::AuthStatusRequest {}).await?;
        Ok(AuthStatus { enabled, auth_revision })
    }

    /// The authentication state of etcd 3.4, which has no call for it. `None` if no member serves its
    /// metrics. `previous` is the last result.
    ///
    /// Whether authentication is enabled shows in the answer to a login, which etcd logs if it fails.
    /// Disabling raises the revision, so there is at most one failed login for each revision.
    pub async fn auth_status_from_metrics(
        &self,
        previous: Option<AuthStatus>,
    ) -> Option<AuthStatus> {
        let mut highest = None;
        for member in self.members() {
            highest = highest.max(member.auth_revision().await);
        }
        let enabled = AuthStatus { enabled: true, auth_revision: highest? };
        if previous == Some(enabled) {
            return previous;
        }
        let login =
            pb::AuthenticateRequest { name: PROBE_USER.to_owned(), password: String::new() };
        match self.without_login().read(&pb::AUTHENTICATE, login).await.err()?.etcd_fault()? {
            EtcdFault::AuthFailed => Some(enabled),
            EtcdFault::AuthNotEnabled => Some(AuthStatus { enabled: false, ..enabled }),
            _ => None,
        }
    }

    /// Enables authentication. Fails over as a write.
    ///
    /// # Errors
    /// [`EtcdFault::NoRoot`](crate::EtcdFault::NoRoot) unless the user `root` exists and has the
    /// role `root`.
    pub async fn auth_enable(&self) -> Result<(), Error> {
        self.write(&pb::AUTH_ENABLE, pb::AuthEnableRequest {}).await.map(drop)
    }

    /// Disables authentication. Fails over as a write.
    pub async fn auth_disable(&self) -> Result<(), Error> {
        self.write(&pb::AUTH_DISABLE, pb::AuthDisableRequest {}).await.map(drop)
    }

    /// Adds a user who has no roles. Fails over as a write.
    pub async fn user_add(&self, user: &str, password: &str) -> Result<(), Error> {
        let (name, password) = (user.to_owned(), password.to_owned());
        let request = pb::AuthUserAddRequest { name, password, options: None };
        self.write(&pb::USER_ADD, request).await.map(drop)
    }

    /// Grants a role to a user. Fails over as a write.
    pub async fn user_grant_role(&self, user: &str, role: &str) -> Result<(), Error> {
        let request = pb::AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() };
        self.write(&pb::USER_GRANT_ROLE, request).await.map(drop)
    }

    /// Adds a role that has no permissions. Fails over as a write.
    pub async fn role_add(&self, role: &str) -> Result<(), Error> {
        self.write(&pb::ROLE_ADD, pb::AuthRoleAddRequest { name: role.to_owned() }).await.map(drop)
    }

    /// Grants a role a permission for `keys`. Fails over as a write.
    pub async fn role_grant(&self, role: &str, access: Access, keys: Keys) -> Result<(), Error> {
        let perm_type = permission::Type::from(access).into();
        let Keys { key, range_end } = keys;
        let request = pb::AuthRoleGrantPermissionRequest {
            name: role.to_owned(),
            perm: Some(Permission { perm_type, key, range_end }),
        };
        self.write(&pb::ROLE_GRANT_PERMISSION, request).await.map(drop)
    }
}
