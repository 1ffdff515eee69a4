//! Decides whether etcd permitted a request. etcd writes a request to the WAL first, and checks its
//! user's permissions when it applies the entry.
//!
//! Source: etcd `server/etcdserver/apply/auth.go`, `server/auth/store.go` and
//! `server/auth/range_perm_cache.go`.

use super::accounts::{Accounts, Permission, permissions};
use super::change::{Change, Pairs};
use super::needs::{Need, Right};
use super::request::{End, Request, Span, repeated, span};
use super::{HashPassword, Undecided};
use crate::user::{ROOT, USER_ROLE, has_root_role};
use crate::version::Line;

/// Finds the keys that are attached to a lease.
pub(crate) type LeasedKeys<'a> = &'a dyn Fn(i64) -> Result<Vec<&'a [u8]>, Undecided>;

/// The state that decides whether etcd executes a request at all.
#[derive(Clone, Debug)]
pub(crate) struct Access {
    pub has_alarm: bool,
    /// Whether authentication is or may be on.
    pub is_auth_on: bool,
    pub auth_revision: u64,
    /// The `authUsers` bucket; `None` if it or the `auth` bucket is uncertain.
    pub users: Option<Pairs>,
    /// The `authRoles` bucket; `None` if it is uncertain.
    pub roles: Option<Pairs>,
    /// The state already includes the entries up to this index.
    pub as_of: u64,
    /// The release line that wrote the database, if it is known.
    pub line: Option<Line>,
    pub hasher: HashPassword,
}

impl Access {
    /// Whether etcd executed a write or a lease revocation.
    pub(crate) fn permits(
        &self,
        request: &Request<'_>,
        leased_keys: LeasedKeys<'_>,
    ) -> Result<bool, Undecided> {
        if self.has_alarm {
            return Err(Undecided::Alarm);
        }
        let caller = request.caller;
        let is_current = caller.auth_revision >= self.auth_revision;
        // While authentication is on, the user root cannot lose the root role.
        if !self.is_auth_on || (is_current && caller.user == ROOT) {
            return Ok(true);
        }
        if !is_current && request.index <= self.as_of {
            return Err(Undecided::Permission);
        }
        let rights = Rights {
            is_admin: self.is_admin(request)?,
            is_current,
            granted: self.permissions_of(caller.user)?,
        };
        let mut verdict = Ok(true);
        for Need { right, is_always_checked } in request.needs()? {
            match self.has(&rights, &right, leased_keys) {
                Ok(true) => {}
                Ok(false) if is_always_checked || self.line >= Some(Line::V3_7) => {
                    return Ok(false);
                }
                Ok(false) => verdict = Err(Undecided::Release),
                Err(reason) => verdict = Err(reason),
            }
        }
        verdict
    }

    fn has(
        &self,
        rights: &Rights<'_>,
        right: &Right<'_>,
        leased_keys: LeasedKeys<'_>,
    ) -> Result<bool, Undecided> {
        match right {
            Right::Read(keys) => rights.cover(keys, Permission::allows_reading),
            Right::Write(keys) => rights.cover(keys, Permission::allows_writing),
            Right::Lease(_)
                if rights.is_admin && (rights.is_current || self.line >= Some(Line::V3_6)) =>
            {
                Ok(true)
            }
            Right::Lease(id) => {
                for key in leased_keys(*id)? {
                    if !rights.cover(&span(key, &[]), Permission::allows_writing)? {
                        // Only early releases of 3.4 and 3.5 check an administrator's token here.
                        return if rights.is_admin { Err(Undecided::Release) } else { Ok(false) };
                    }
                }
                Ok(true)
            }
        }
    }

    /// Whether the caller may change users, roles and authentication. An outdated token suffices.
    fn is_admin(&self, request: &Request<'_>) -> Result<bool, Undecided> {
        let users = self.users.as_ref().ok_or(Undecided::Permission)?;
        let user = users.get(request.caller.user);
        Ok(!self.is_auth_on || user.is_some_and(|user| has_root_role(user)))
    }

    /// The permissions of all roles of a user.
    fn permissions_of(&self, user: &[u8]) -> Result<Vec<Permission<'_>>, Undecided> {
        let accounts = self.accounts()?;
        let mut granted = Vec::new();
        for role in repeated(accounts.users.get(user).map_or(&[], Vec::as_slice), USER_ROLE)? {
            granted.extend(permissions(accounts.roles.get(role).map_or(&[], Vec::as_slice))?);
        }
        Ok(granted)
    }

    fn accounts(&self) -> Result<Accounts<'_>, Undecided> {
        let (users, roles) =
            self.users.as_ref().zip(self.roles.as_ref()).ok_or(Undecided::Permission)?;
        Ok(Accounts {
            users,
            roles,
            is_auth_on: self.is_auth_on,
            line: self.line,
            hasher: self.hasher,
        })
    }

    /// Applies a request that changes users or roles.
    pub(super) fn edit(&mut self, request: &Request<'_>) -> Result<Vec<Change>, Undecided> {
        if !self.is_admin(request)? {
            return Ok(Vec::new());
        }
        let mut changes = self.accounts()?.edit(request)?;
        for change in &changes {
            let is_user = matches!(change, Change::User { .. });
            if let Some(pairs) = if is_user { &mut self.users } else { &mut self.roles } {
                change.apply(pairs);
            }
        }
        if !changes.is_empty() {
            self.auth_revision = self.auth_revision.saturating_add(1);
            changes.push(Change::AuthRevision(self.auth_revision));
        }
        Ok(changes)
    }

    /// Applies a request that turns authentication on or off.
    pub(super) fn switch(
        &mut self,
        request: &Request<'_>,
        is_on: bool,
    ) -> Result<Vec<Change>, Undecided> {
        let root = self.users.as_ref().and_then(|users| users.get(ROOT));
        let lacks_root = is_on && !root.is_some_and(|root| has_root_role(root));
        if !self.is_admin(request)? || is_on == self.is_auth_on || lacks_root {
            return Ok(Vec::new());
        }
        self.is_auth_on = is_on;
        // etcd raises the revision when it disables authentication, but not when it enables it.
        self.auth_revision = self.auth_revision.saturating_add(u64::from(!is_on));
        Ok(vec![Change::Auth(is_on), Change::AuthRevision(self.auth_revision)])
    }
}

/// What the caller of a request may do.
struct Rights<'a> {
    /// Whether the caller has the root role.
    is_admin: bool,
    /// Whether users and roles have not changed since the caller's token was checked.
    is_current: bool,
    granted: Vec<Permission<'a>>,
}

impl<'a> Rights<'a> {
    /// Whether the permissions that `allows` selects cover `keys` without a gap.
    fn cover(
        &self,
        (start, end): &Span<'_>,
        allows: fn(&Permission<'a>) -> bool,
    ) -> Result<bool, Undecided> {
        if self.is_admin || !self.is_current {
            return Ok(self.is_current);
        }
        let granted = self.granted.iter().filter(|permission| allows(permission));
        let mut spans: Vec<_> = granted.filter_map(Permission::span).collect();
        spans.sort_unstable();
        let mut covered = End::Before(start.to_vec());
        for (first, own_end) in &spans {
            if End::Before(first.to_vec()) <= covered {
                covered = covered.max(own_end.clone());
            }
        }
        let is_covered = covered.is_after(start) && covered >= *end;
        // A range that ends before its start can make etcd skip a part of its interval tree.
        let is_between =
            |(first, own_end): &Span<'_>| !end.is_after(first) && !own_end.is_after(start);
        if is_covered && spans.iter().any(is_between) {
            return Err(Undecided::Unsupported);
        }
        Ok(is_covered)
    }
}
