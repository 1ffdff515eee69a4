//! Compares and restores users and roles. Only base backups contain them: a watch does not report
//! them, and the log records only that they changed.

use super::frame::Frame;
use super::log_tail::headers;
use super::read_base;
use crate::catalog::Archive;
use crate::catalog::index::IndexedObject;
use crate::error::Error;
use crate::format::base::Base;
use crate::format::segment::AuthState;
use crate::plan::entry::BaseEntry;
use rekindle_etcd::schema;
use std::collections::BTreeSet;
use std::fmt;

/// The access that restoring an earlier base backup would grant again.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UsersDrift {
    /// Whether the restore would disable authentication, which was enabled later.
    pub disables_auth: bool,
    /// The users and roles whose later removal or change would be undone, such as `user eve` or
    /// `role ops`. The change may have replaced a leaked password or revoked a permission.
    pub reverted: Vec<String>,
}

/// The source of the users, roles and passwords in a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UsersSource {
    /// Use the users, roles and passwords of the restore point.
    Point,
    /// Use the users, roles and passwords of the newest base backup.
    Latest,
}

impl Archive {
    /// Whether the log shows that authentication is enabled and has changed since the base backup
    /// `last`.
    ///
    /// # Errors
    /// Fails if the base backup or the last segment cannot be read.
    pub fn users_changed_after(&self, last: &BaseEntry) -> Result<bool, Error> {
        let look = |archive: &Self| {
            let Some(auth) = archive.auth_after(last)?.filter(|auth| auth.enabled) else {
                return Ok(false);
            };
            let saved = Users::from_base(&read_base(self, last)?)?;
            Ok::<_, Error>(!saved.enabled || Some(auth.revision) > saved.revision)
        };
        // Retry once, because `capture` may replace its heartbeat during the read.
        look(self).or_else(|_| look(&self.uncached()))
    }

    /// The authentication status in the last segment, if that segment is newer than the base
    /// backup.
    fn auth_after(&self, base: &BaseEntry) -> Result<Option<AuthState>, Error> {
        let facts = &base.header.facts;
        let mut log = self.condensed_log([facts.timeline])?.log(facts.timeline).to_vec();
        let end = log.iter().map(|segment| segment.last).fold(facts.last, Ord::max);
        log.retain(|segment| segment.last == end);
        let times = headers(self, &log).into_iter().map(|header| Ok(header?.facts.state_at));
        let times = times.collect::<Result<Vec<_>, Error>>()?;
        match log.iter().zip(times).filter(|(_, at)| *at > facts.state_at).max_by_key(|(_, at)| *at)
        {
            Some((last, _)) => {
                Ok(IndexedObject::open(self, &last.name, last.bytes)?.segment_meta()?.auth)
            }
            None => Ok(None),
        }
    }
}

impl Base {
    /// Compares this backup's users and roles with those of a later one. Returns `None` if
    /// restoring them would grant no revoked access.
    ///
    /// # Errors
    /// Fails if either backup's frame (its metadata buckets) is corrupt.
    pub fn users_drift(&self, later: &Self) -> Result<Option<UsersDrift>, Error> {
        let (then, now) = (Users::from_base(self)?, Users::from_base(later)?);
        let drift = UsersDrift {
            disables_auth: now.enabled && !then.enabled,
            reverted: then.records.difference(&now.records).map(AuthRecord::to_string).collect(),
        };
        // Users and roles have no effect while authentication is disabled.
        let is_worse = drift.disables_auth || (now.enabled && !drift.reverted.is_empty());
        Ok(is_worse.then_some(drift))
    }

    /// Whether authentication is enabled in this base backup.
    ///
    /// # Errors
    /// Fails if the backup's frame (its metadata buckets) is corrupt.
    pub fn is_auth_enabled(&self) -> Result<bool, Error> {
        Ok(Users::from_base(self)?.enabled)
    }

    /// Whether this base backup contains any user.
    ///
    /// # Errors
    /// Fails if the backup's frame (its metadata buckets) is corrupt.
    pub fn has_users(&self) -> Result<bool, Error> {
        Ok(!Frame::parse(&self.frame)?.0.pairs(schema::AUTH_USERS).is_empty())
    }

    /// Returns this backup with its own users and roles or those of `later`. If their
    /// authentication revisions differ, the revision is set above both, so that no token issued in
    /// between is accepted as new.
    ///
    /// # Errors
    /// Fails if either backup's frame (its metadata buckets) is corrupt.
    pub fn with_users(self, from: UsersSource, later: &Self) -> Result<Self, Error> {
        let (mut frame, page_size) = Frame::parse(&self.frame)?;
        let (theirs, _) = Frame::parse(&later.frame)?;
        let (then, now) = (Users::from_frame(&frame).revision, Users::from_frame(&theirs).revision);
        if from == UsersSource::Latest {
            for bucket in [schema::AUTH, schema::AUTH_USERS, schema::AUTH_ROLES] {
                frame.replace(bucket, theirs.pairs(bucket).to_vec());
            }
        }
        if let Some(revision) = then.max(now).filter(|_| then != now) {
            let key = schema::auth::REVISION;
            let mut auth = frame.pairs(schema::AUTH).to_vec();
            auth.retain(|(name, _)| name != key);
            auth.push((key.to_vec(), revision.saturating_add(1).to_be_bytes().to_vec()));
            auth.sort();
            frame.replace(schema::AUTH, auth);
        }
        Ok(Self { frame: frame.to_file(page_size)?, ..self })
    }
}

/// The authentication state in a base backup's metadata buckets.
struct Users {
    enabled: bool,
    revision: Option<u64>,
    records: BTreeSet<AuthRecord>,
}

/// A user with password and roles, or a role with its permissions.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct AuthRecord {
    is_role: bool,
    name: Vec<u8>,
    content: Vec<u8>,
}

impl fmt::Display for AuthRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = if self.is_role { "role" } else { "user" };
        write!(f, "{what} {}", String::from_utf8_lossy(&self.name).escape_debug())
    }
}

impl Users {
    fn from_base(base: &Base) -> Result<Self, Error> {
        Ok(Self::from_frame(&Frame::parse(&base.frame)?.0))
    }

    fn from_frame(frame: &Frame) -> Self {
        let auth = frame.pairs(schema::AUTH);
        let value = |key: &[u8]| auth.iter().find(|(it, _)| it == key).map(|(_, value)| &value[..]);
        let revision = value(schema::auth::REVISION).and_then(|it| it.try_into().ok());
        let records = |bucket, is_role| {
            let pairs = frame.pairs(bucket).iter().cloned();
            pairs.map(move |(name, content)| AuthRecord { is_role, name, content })
        };
        let users = records(schema::AUTH_USERS, false);
        Self {
            enabled: value(schema::auth::ENABLED) == Some(&[1]),
            revision: revision.map(u64::from_be_bytes),
            records: users.chain(records(schema::AUTH_ROLES, true)).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_bolt::Pair;

    /// A base backup with this authentication state and one role. Each user is `name` or
    /// `name:password`.
    fn base(enabled: bool, revision: u64, users: &[&str]) -> Base {
        let mut frame = Frame::default();
        let mut add = |bucket, key: &[u8], value: &[u8]| {
            frame.add(bucket, Pair { key, value, is_bucket: false }).unwrap();
        };
        add(schema::KEY, &[0; 17], b"x");
        add(schema::AUTH, schema::auth::ENABLED, &[u8::from(enabled)]);
        add(schema::AUTH, schema::auth::REVISION, &revision.to_be_bytes());
        for (bucket, records) in [(schema::AUTH_USERS, users), (schema::AUTH_ROLES, &["ops:write"])]
        {
            for record in records {
                let (name, content) = record.split_once(':').unwrap_or((record, "secret"));
                add(bucket, name.as_bytes(), content.as_bytes());
            }
        }
        let frame = frame.to_file(4096).unwrap();
        Base { hash: 0, is_kubernetes: false, erased: 0, parts: Vec::new(), frame }
    }

    #[test]
    fn reports_revoked_access_that_a_restore_grants() {
        let check = |then: &Base, now: &Base, opens: bool, reverted: Option<&[&str]>| {
            let reverted = reverted.map(|names| names.iter().map(|&it| it.to_owned()).collect());
            let want = reverted.map(|reverted| UsersDrift { disables_auth: opens, reverted });
            assert_eq!(then.users_drift(now).unwrap(), want);
        };
        let (open, closed) = (base(false, 1, &[]), base(true, 7, &["root"]));
        check(&open, &closed, true, Some(&[]));
        check(&closed, &open, false, None);
        check(&closed, &closed, false, None);
        check(&base(true, 3, &["eve", "root"]), &closed, false, Some(&["user eve"]));
        check(&base(true, 3, &["root:old"]), &closed, false, Some(&["user root"]));
        check(&closed, &base(true, 9, &["adam", "root"]), false, None);
        check(&base(false, 3, &["eve"]), &open, false, None);
    }

    #[test]
    fn identical_users_are_unchanged() {
        let base = base(true, 3, &["root"]);
        let users = base.clone().with_users(UsersSource::Point, &base).unwrap();
        assert_eq!(Users::from_base(&users).unwrap().revision, Some(3));
    }

    #[test]
    fn auth_revision_is_bumped_above_both() {
        let (then, now) = (base(true, 3, &["eve", "root"]), base(true, 7, &["root"]));
        for (from, want) in
            [(UsersSource::Point, &["eve", "root"][..]), (UsersSource::Latest, &["root"])]
        {
            let users = Users::from_base(&then.clone().with_users(from, &now).unwrap()).unwrap();
            let records = users.records.iter().filter(|record| !record.is_role);
            let names: Vec<_> = records.map(|it| str::from_utf8(&it.name).unwrap()).collect();
            assert_eq!((users.enabled, users.revision, &names[..]), (true, Some(8), want));
        }
    }
}
