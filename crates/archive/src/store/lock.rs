//! Retention with S3 Object Lock, which prevents the deletion of an object until its lock expires.
//!
//! Expiry times are rounded up to a step. Within one step, every host therefore asks for the same
//! time, and an object needs at most one extension.
//!
//! Invariant: a lock is never shortened, and never changed from compliance to governance mode.

use super::s3::{S3Client, retention};
use super::{Store, StoreError, probe};
use crate::names;
use futures_util::{StreamExt, TryStreamExt, stream};
use http::{HeaderMap, HeaderValue};
use jiff::Timestamp;
use parking_lot::Mutex;
use std::collections::HashSet;
use std::time::Duration;
use tokio::time::Instant;

pub(crate) use retention::Lock;
pub use retention::{Retention, RetentionMode};

/// The longest lock on the probe's own object. It exceeds the 15 minutes of clock skew that S3 tolerates.
const PROBE_PERIOD: Duration = Duration::from_secs(20 * 60);
/// The number of steps in a retention period, unless that would exceed [`MAX_STEP_SECONDS`].
const STEPS_PER_PERIOD: i64 = 16;
const MAX_STEP_SECONDS: i64 = 24 * 60 * 60;
/// The interval at which the bucket's default retention is read again.
const DEFAULT_RETENTION_TTL: Duration = Duration::from_secs(60 * 60);

const MODE_HEADER: &str = "x-amz-object-lock-mode";
const UNTIL_HEADER: &str = "x-amz-object-lock-retain-until-date";

/// The Object Lock state of a store whose new objects are locked.
pub(super) struct ObjectLock {
    configured: Retention,
    /// The configured retention raised to the bucket's default, and the time when that was read.
    effective: tokio::sync::Mutex<Option<(Retention, Instant)>>,
    /// The lock of the current step, and the names of the objects that are known to have it.
    locked: Mutex<(Option<Lock>, HashSet<String>)>,
}

impl ObjectLock {
    pub(super) fn new(configured: Retention) -> Self {
        Self { configured, effective: tokio::sync::Mutex::default(), locked: Mutex::default() }
    }

    /// The lock for an object that is created now.
    async fn current(&self, s3: &S3Client) -> object_store::Result<Lock> {
        let mut effective = self.effective.lock().await;
        let retention = match *effective {
            Some((retention, read_at)) if read_at.elapsed() < DEFAULT_RETENTION_TTL => retention,
            _ => {
                let retention = with_default(self.configured, retention::bucket_default(s3).await?);
                effective.insert((retention, Instant::now())).0
            }
        };
        let (lock, mut locked) = (lock_at(retention, Timestamp::now()), self.locked.lock());
        if locked.0 != Some(lock) {
            *locked = (Some(lock), HashSet::new());
        }
        Ok(lock)
    }

    /// The lock for the new object `name`, or `None` if the object is temporary.
    pub(super) async fn for_new_object(
        &self,
        s3: &S3Client,
        name: &str,
    ) -> object_store::Result<Option<Lock>> {
        if name.ends_with(probe::LOCKED_SUFFIX) {
            return Ok(Some(self.for_probe(Duration::ZERO)));
        }
        match is_temporary(name) {
            true => Ok(None),
            false => self.current(s3).await.map(Some),
        }
    }

    fn for_probe(&self, extension: Duration) -> Lock {
        let period = self.configured.period.min(PROBE_PERIOD) + extension;
        lock_at(Retention { period, ..self.configured }, Timestamp::now())
    }

    /// Records that the object `name` has at least this lock.
    pub(super) fn record(&self, name: &str, lock: Lock) {
        let mut locked = self.locked.lock();
        if locked.0 == Some(lock) {
            locked.1.insert(name.to_owned());
        }
    }

    /// Extends the lock of an existing object to that of a new object.
    async fn extend(&self, s3: &S3Client, name: &str) -> object_store::Result<()> {
        let lock = match name.ends_with(probe::LOCKED_SUFFIX) {
            // The probe must send an extension, so it asks for a later step.
            true => self.for_probe(PROBE_PERIOD / 4),
            false => self.current(s3).await?,
        };
        let is_locked = self.locked.lock().1.contains(name);
        if !is_locked {
            retention::extend(s3, &s3.key(name), lock).await?;
            self.record(name, lock);
        }
        Ok(())
    }
}

impl Lock {
    /// The headers that give a new object this lock.
    pub(super) fn headers(self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        let values = [(MODE_HEADER, self.mode.to_string()), (UNTIL_HEADER, self.until.to_string())];
        for (name, value) in values {
            // Cannot fail: both values are printable ASCII.
            if let Ok(value) = HeaderValue::try_from(value) {
                headers.insert(name, value);
            }
        }
        headers
    }
}

/// Raises a retention to the bucket's default, which an explicit lock would otherwise override.
fn with_default(configured: Retention, default: Option<Retention>) -> Retention {
    match default.filter(|default| default.period >= configured.period) {
        Some(default) => Retention { mode: default.mode.max(configured.mode), ..default },
        None => configured,
    }
}

/// The lock that lasts for the retention period from `now`, rounded up to a step.
fn lock_at(Retention { mode, period }: Retention, now: Timestamp) -> Lock {
    let period = i64::try_from(period.as_secs()).unwrap_or(i64::MAX);
    let step = (period / STEPS_PER_PERIOD).clamp(1, MAX_STEP_SECONDS);
    let until = (now.as_second().saturating_add(period) / step).saturating_add(1);
    let until = until.saturating_mul(step).min(Timestamp::MAX.as_second());
    Lock { mode, until: Timestamp::from_second(until).unwrap_or(Timestamp::MAX) }
}

/// Whether the object is deleted soon after its creation, and no restore needs it.
fn is_temporary(name: &str) -> bool {
    let folder = name.rsplit_once('/').map(|(folder, _)| folder);
    let is_heartbeat = names::parse_segment(name).is_some_and(|it| it.first > it.last);
    matches!(folder, Some(names::PRUNE | probe::FOLDER))
        || is_heartbeat
        || names::parse_liveness_marker(name).is_some()
}

impl Store {
    fn object_lock(&self) -> Option<(&S3Client, &ObjectLock)> {
        let s3 = self.inner.s3.as_ref()?;
        Some((s3, s3.settings().lock.as_ref()?))
    }

    /// Whether new objects are protected with Object Lock.
    pub(crate) fn has_object_lock(&self) -> bool {
        self.object_lock().is_some()
    }

    /// The lock that a new object gets now. It changes once per step. `None` without Object Lock.
    pub(crate) fn current_lock(&self) -> Result<Option<Lock>, StoreError> {
        let Some((s3, lock)) = self.object_lock() else { return Ok(None) };
        let current = self.runtime.block_on(lock.current(s3));
        current.map(Some).map_err(|error| self.inner.error("locking", "", &error))
    }

    /// Extends the locks of existing objects to at least those of new objects. Skips missing
    /// objects. Does nothing if Object Lock is not enabled.
    pub(crate) fn extend_locks(&self, names: &[String]) -> Result<(), StoreError> {
        let Some((s3, lock)) = self.object_lock() else { return Ok(()) };
        let extend = |name: &String| {
            let name = name.clone();
            async move {
                let extended = lock.extend(s3, &name).await;
                match extended.map_err(|error| self.inner.error("locking", &name, &error)) {
                    // Each base backup has new copies, which are locked like it.
                    Err(error)
                        if error.kind == super::StoreErrorKind::NotFound
                            && !self.inner.copies.of(&name).is_empty() =>
                    {
                        Ok(())
                    }
                    result => result,
                }
            }
        };
        let all =
            stream::iter(names.iter().map(extend)).buffer_unordered(super::MAX_CONCURRENT_REQUESTS);
        self.runtime.block_on(all.try_collect())
    }
}

#[cfg(test)]
mod tests {
    use super::RetentionMode::{Compliance, Governance};
    use super::*;

    fn days(mode: RetentionMode, days: u64) -> Retention {
        Retention { mode, period: Duration::from_secs(days * 24 * 3600) }
    }

    #[test]
    fn temporary_objects_are_not_locked() {
        let check = |name: &str, want| assert_eq!(is_temporary(name), want, "{name}");
        check("archive.json", false);
        check("snapshot.db", false);
        check("prune/1.json", true);
        check("probe/1", true);
        check("timelines/t/writers/1.json", false);
        check("timelines/t/writers/1-a.alive", true);
        check("timelines/t/log/0/1-5-5-a.seg", false);
        check("timelines/t/log/0/1-6-5-a.seg", true);
    }

    #[test]
    fn expiry_is_rounded_up_to_a_step() {
        let check = |retention, now: &str, want: &str| {
            assert_eq!(lock_at(retention, now.parse().unwrap()).until.to_string(), want);
        };
        check(days(Compliance, 30), "2030-01-01T00:00:00.5Z", "2030-02-01T00:00:00Z");
        check(days(Compliance, 30), "2030-01-01T23:59:59Z", "2030-02-01T00:00:00Z");
        check(days(Compliance, 1), "2030-01-01T00:10:00Z", "2030-01-02T01:30:00Z");
        let forever = Retention { mode: Compliance, period: Duration::MAX };
        assert!(lock_at(forever, Timestamp::UNIX_EPOCH).until.to_string().starts_with("9999-"));
    }

    #[test]
    fn longer_bucket_default_is_not_undercut() {
        let check = |flag, default, want| assert_eq!(with_default(flag, Some(default)), want);
        check(days(Governance, 30), days(Compliance, 90), days(Compliance, 90));
        check(days(Compliance, 30), days(Governance, 90), days(Compliance, 90));
        check(days(Governance, 30), days(Governance, 90), days(Governance, 90));
        check(days(Governance, 30), days(Compliance, 1), days(Governance, 30));
    }
}
