//! The users in the `authUsers` bucket (etcd `api/authpb/auth.proto`).

use crate::backend::Backend;
use crate::error::Error;
use crate::schema;
use crate::wire::{self, Field, Fields, Value};
use rekindle_bolt::{ReadAt, Scan};
use std::fmt;

/// The name of the user and of the role that administer etcd.
pub(crate) const ROOT: &[u8] = b"root";
/// The fields of `authpb.User`.
pub(crate) const PASSWORD: u32 = 2;
pub(crate) const USER_ROLE: u32 = 3;
pub(crate) const OPTIONS: u32 = 4;

/// A user of etcd. The `Debug` output hides the hash.
#[derive(Clone, PartialEq, Eq)]
pub struct User {
    /// The name.
    pub name: Vec<u8>,
    /// The bcrypt hash of the password. Empty if the user can log in only with a certificate.
    pub password_hash: Vec<u8>,
    /// Whether the user has the root role.
    pub has_root_role: bool,
}

impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "User({})", self.name.escape_ascii())
    }
}

impl<S: ReadAt> Backend<S> {
    /// All users, sorted by name.
    ///
    /// # Errors
    /// A page of the bucket cannot be read.
    pub fn users(&self) -> Result<Vec<User>, Error> {
        let mut users = Vec::new();
        let Some(bucket) = self.bucket(schema::AUTH_USERS)? else { return Ok(users) };
        let mut scan = Scan::new(self.db(), &bucket);
        while let Some(leaf) = scan.next_leaf()? {
            users.extend(leaf.pairs().map(|pair| {
                let password = Fields::of(pair.value).flatten().find(|it| it.number == PASSWORD);
                User {
                    name: pair.key.to_vec(),
                    password_hash: password.and_then(|it| it.bytes().ok()).unwrap_or(&[]).to_vec(),
                    has_root_role: has_root_role(pair.value),
                }
            }));
        }
        Ok(users)
    }
}

/// Whether a value of `authUsers` grants the root role.
pub(crate) fn has_root_role(user: &[u8]) -> bool {
    Fields::of(user)
        .any(|field| field == Ok(Field { number: USER_ROLE, value: Value::Bytes(ROOT) }))
}

/// A value of `authUsers` with another password. The option `no_password` is cleared.
pub(crate) fn with_password(user: &[u8], hash: &[u8]) -> Vec<u8> {
    let mut fields: Vec<_> = Fields::of(user)
        .flatten()
        .filter(|field| ![PASSWORD, OPTIONS].contains(&field.number))
        .filter_map(|field| Some((field.number, field.bytes().ok()?)))
        .chain([(PASSWORD, hash), (OPTIONS, &[][..])])
        .collect();
    fields.sort_by_key(|(number, _)| *number);
    let mut changed = Vec::new();
    for (number, value) in fields {
        wire::put_bytes(&mut changed, number, value);
    }
    changed
}
