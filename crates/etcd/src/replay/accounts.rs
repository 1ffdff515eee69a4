//! The users and roles during a replay, and the requests that change them.
//!
//! Source: etcd `server/auth/store.go` and `api/authpb/auth.proto`.

use super::change::{Change, Pairs};
use super::request::{Request, Span, bytes, int, repeated, span};
use super::{HashPassword, Undecided};
use crate::user::{OPTIONS, PASSWORD, ROOT, USER_ROLE};
use crate::version::Line;
use crate::wire::{self, WireFault};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use sha2::{Digest, Sha256};

/// The field of `authpb.Role` with its permissions.
const ROLE_PERMISSION: u32 = 2;
/// The default of etcd's `--bcrypt-cost`.
const BCRYPT_COST: u32 = 10;
/// Releases of etcd either truncate or refuse a longer password.
const PASSWORD_BYTES_MAX: usize = 72;

/// An `authpb.Permission`.
#[derive(Clone, Copy)]
pub(super) struct Permission<'a> {
    /// 0 for reading, 1 for writing, 2 for both.
    kind: i64,
    key: &'a [u8],
    range_end: &'a [u8],
}

impl<'a> Permission<'a> {
    fn parse(message: &'a [u8]) -> Result<Self, WireFault> {
        Ok(Self { kind: int(message, 1)?, key: bytes(message, 2)?, range_end: bytes(message, 3)? })
    }

    pub(super) fn allows_reading(&self) -> bool {
        matches!(self.kind, 0 | 2)
    }

    pub(super) fn allows_writing(&self) -> bool {
        matches!(self.kind, 1 | 2)
    }

    /// The keys that the permission covers; `None` if its range is invalid.
    pub(super) fn span(&self) -> Option<Span<'a>> {
        Some(span(self.key, self.range_end))
            .filter(|(key, end)| !key.is_empty() && end.is_after(key))
    }

    fn has_range_of(&self, other: &Self) -> bool {
        self.key == other.key && self.range_end == other.range_end
    }

    fn to_bytes(self) -> Vec<u8> {
        let mut out = Vec::new();
        if self.kind != 0 {
            wire::put_uint64(&mut out, 1, self.kind.cast_unsigned());
        }
        put_unless_empty(&mut out, 2, self.key);
        put_unless_empty(&mut out, 3, self.range_end);
        out
    }
}

/// The permissions in a value of `authRoles`.
pub(super) fn permissions(role: &[u8]) -> Result<Vec<Permission<'_>>, WireFault> {
    repeated(role, ROLE_PERMISSION)?.into_iter().map(Permission::parse).collect()
}

/// An `authpb.User`.
struct User<'a> {
    name: &'a [u8],
    password_hash: Vec<u8>,
    roles: Vec<&'a [u8]>,
    /// The option `no_password`; `None` for a user from before etcd 3.4, which has no options.
    has_no_password: Option<bool>,
}

impl<'a> User<'a> {
    fn parse(name: &'a [u8], value: &'a [u8]) -> Result<Self, WireFault> {
        let no_password = repeated(value, OPTIONS)?.pop().map(|options| int(options, 1));
        Ok(Self {
            name,
            password_hash: bytes(value, PASSWORD)?.to_vec(),
            roles: repeated(value, USER_ROLE)?,
            has_no_password: no_password.transpose()?.map(|flag| flag != 0),
        })
    }

    /// The user without `role`; `None` if the user does not have it.
    fn without(mut self, role: &[u8]) -> Option<Change> {
        let before = self.roles.len();
        self.roles.retain(|own| *own != role);
        (self.roles.len() < before).then(|| self.stored())
    }

    fn stored(&self) -> Change {
        let mut value = Vec::new();
        wire::put_bytes(&mut value, 1, self.name);
        put_unless_empty(&mut value, PASSWORD, &self.password_hash);
        for role in &self.roles {
            wire::put_bytes(&mut value, USER_ROLE, role);
        }
        if let Some(has_no_password) = self.has_no_password {
            wire::put_bytes(&mut value, OPTIONS, if has_no_password { &[8, 1] } else { &[] });
        }
        Change::User { name: self.name.to_vec(), value: Some(value) }
    }
}

fn stored_role(name: &[u8], permissions: &[Permission<'_>]) -> Change {
    let mut value = Vec::new();
    wire::put_bytes(&mut value, 1, name);
    for permission in permissions {
        wire::put_bytes(&mut value, ROLE_PERMISSION, &permission.to_bytes());
    }
    Change::Role { name: name.to_vec(), value: Some(value) }
}

fn put_unless_empty(out: &mut Vec<u8>, number: u32, value: &[u8]) {
    if !value.is_empty() {
        wire::put_bytes(out, number, value);
    }
}

/// The state that a change of users or roles depends on.
pub(super) struct Accounts<'a> {
    pub users: &'a Pairs,
    pub roles: &'a Pairs,
    pub is_auth_on: bool,
    pub line: Option<Line>,
    pub hasher: HashPassword,
}

impl Accounts<'_> {
    /// The changes that an administrator's request makes. There are none if etcd refused it.
    pub(super) fn edit(&self, request: &Request<'_>) -> Result<Vec<Change>, Undecided> {
        let (number, message) = request.body;
        let name = bytes(message, 1)?;
        let is_protected = self.is_auth_on && name == ROOT;
        let user = || self.users.get(name).map(|value| User::parse(name, value)).transpose();
        let role = || self.roles.get(name).map(|value| permissions(value)).transpose();
        let change = match number {
            1100 if name.is_empty() || self.users.contains_key(name) => None,
            1100 => Some(self.add_user(name, request)?),
            1101 => (!is_protected && self.users.contains_key(name))
                .then(|| Change::User { name: name.to_vec(), value: None }),
            1103 => user()?.map(|user| self.change_password(user, request)).transpose()?,
            1104 => {
                let granted = bytes(message, 2)?;
                let exists = granted == ROOT || self.roles.contains_key(granted);
                user()?.filter(|user| exists && !user.roles.contains(&granted)).map(|mut user| {
                    user.roles.push(granted);
                    user.roles.sort_unstable();
                    user.stored()
                })
            }
            1105 => {
                let revoked = bytes(message, 2)?;
                let user = user()?.filter(|_| !is_protected || revoked != ROOT);
                user.and_then(|user| user.without(revoked))
            }
            1200 => {
                (!name.is_empty() && !self.roles.contains_key(name)).then(|| stored_role(name, &[]))
            }
            1201 if is_protected || !self.roles.contains_key(name) => None,
            1201 => return self.delete_role(name),
            1203 => match (role()?, repeated(message, 2)?.pop()) {
                (Some(own), Some(granted)) => self.grant(name, own, Permission::parse(granted)?)?,
                _ => None,
            },
            1204 => {
                let revoked =
                    Permission { kind: 0, key: bytes(message, 2)?, range_end: bytes(message, 3)? };
                let mut own = role()?.unwrap_or_default();
                let before = own.len();
                own.retain(|permission| !permission.has_range_of(&revoked));
                (own.len() < before).then(|| stored_role(name, &own))
            }
            _ => return Err(Undecided::Unsupported),
        };
        Ok(Vec::from_iter(change))
    }

    fn add_user(&self, name: &[u8], request: &Request<'_>) -> Result<Change, Undecided> {
        let message = request.body.1;
        let has_no_password = int(bytes(message, 3)?, 1)? != 0;
        let password_hash = match bytes(message, 4)? {
            _ if has_no_password => Vec::new(),
            [] => self.hash_password(request)?,
            encoded => decode_hash(encoded)?,
        };
        let has_no_password = Some(has_no_password);
        Ok(User { name, password_hash, roles: Vec::new(), has_no_password }.stored())
    }

    fn change_password(&self, user: User<'_>, request: &Request<'_>) -> Result<Change, Undecided> {
        let message = request.body.1;
        let password_hash = match bytes(message, 3)? {
            [] if self.line == Some(Line::V3_4) => self.hash_password(request)?,
            _ if user.has_no_password == Some(true) => Vec::new(),
            [] if !bytes(message, 2)?.is_empty() => self.hash_password(request)?,
            encoded => decode_hash(encoded)?,
        };
        Ok(User { password_hash, ..user }.stored())
    }

    /// Hashes the password in an entry of etcd 3.4, at the cost of root's password. The salt comes
    /// from the request's unique ID, so that every replay gives the same database.
    fn hash_password(&self, request: &Request<'_>) -> Result<Vec<u8>, Undecided> {
        let password = bytes(request.body.1, 2)?;
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Undecided::Unsupported);
        }
        let root = self.users.get(ROOT).and_then(|root| bytes(root, PASSWORD).ok());
        let cost = root.and_then(|hash| str::from_utf8(hash.get(4..6)?).ok()?.parse().ok());
        let seed = Sha256::digest(
            [request.caller.request_id, request.index].map(u64::to_be_bytes).concat(),
        );
        let salt = seed.first_chunk().copied().unwrap_or_default();
        let hash = (self.hasher)(password, cost.unwrap_or(BCRYPT_COST), salt);
        hash.map(String::into_bytes).ok_or(Undecided::Unsupported)
    }

    fn delete_role(&self, role: &[u8]) -> Result<Vec<Change>, Undecided> {
        let mut changes = vec![Change::Role { name: role.to_vec(), value: None }];
        for (name, value) in self.users {
            changes.extend(User::parse(name, value)?.without(role));
        }
        Ok(changes)
    }

    fn grant<'a>(
        &self,
        role: &[u8],
        mut own: Vec<Permission<'a>>,
        granted: Permission<'a>,
    ) -> Result<Option<Change>, Undecided> {
        if granted.span().is_none() {
            // Early releases of 3.4 and 3.5 store an invalid range.
            return if self.line >= Some(Line::V3_6) { Ok(None) } else { Err(Undecided::Release) };
        }
        // etcd looks only at the first permission that starts at the key.
        let first = own.iter_mut().find(|permission| permission.key >= granted.key);
        if let Some(same) = first.filter(|permission| permission.has_range_of(&granted)) {
            same.kind = granted.kind;
        } else {
            own.push(granted);
            own.sort_by_key(|permission| permission.key);
        }
        Ok(Some(stored_role(role, &own)))
    }
}

fn decode_hash(encoded: &[u8]) -> Result<Vec<u8>, Undecided> {
    STANDARD.decode(encoded).map_err(|_| Undecided::Unsupported)
}
