//! A cluster's puts and deletes over time, as this host's capture process saw them.

use jiff::{SignedDuration, Timestamp};
use rekindle_protocol::capture::{ActivityLine, IncidentLine};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Width of a new bucket, in seconds.
const BUCKET_SECONDS: u32 = 10;
/// Ages, with the width to which older buckets are merged. Both are in seconds, oldest first.
const MERGED_WIDTHS: [(i64, u32); 2] = [(86_400, 1800), (3600, 60)];
/// Time for which activity is kept, in seconds.
const RETENTION_SECONDS: i64 = 35 * 86_400;
/// Maximum number of observed periods, and of restores.
const LIST_LENGTH_MAX: usize = 2000;
/// Signs of a restore within this time belong to the same restore.
const RESTORE_DURATION: SignedDuration = SignedDuration::from_secs(60);

/// The write activity of about the last month. The number of buckets is bounded.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Activity {
    /// Intervals that had changes, oldest first.
    pub(crate) buckets: Vec<Bucket>,
    /// Periods in which every change was counted, oldest first.
    pub(crate) observed: Vec<Period>,
    /// Restores of the cluster, oldest first.
    pub(crate) restores: Vec<Restore>,
    /// The last known cluster ID.
    cluster_id: Option<String>,
}

/// The changes in one interval.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Bucket {
    /// Start of the interval.
    pub from: Timestamp,
    /// Length of the interval, in seconds.
    pub seconds: u32,
    /// Number of keys that were created or updated.
    pub puts: u64,
    /// Number of keys that were deleted.
    pub deletes: u64,
    /// The largest deletion that was in progress. It may have begun in an earlier interval.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deletion: Option<Deletion>,
}

/// An incident: deletes that belong together, and are not routine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Deletion {
    /// Time when the first delete was received.
    pub began: Timestamp,
    /// The last revision before the first delete.
    pub revision_before: i64,
    /// ID of the cluster, in hexadecimal.
    pub cluster_id: Option<String>,
    /// Number of deleted keys.
    pub keys: u64,
    /// Whether the first delete was received late, so that it happened before `began`.
    pub delayed: bool,
}

/// A time range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Period {
    /// Start of the time range.
    pub from: Timestamp,
    /// End of the time range.
    pub to: Timestamp,
}

/// The start of a new history, because the cluster was restored or replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Restore {
    /// Time when the agent noticed the new history.
    pub at: Timestamp,
    /// The new cluster ID, in hexadecimal. Null if the cluster kept its ID.
    pub new_cluster_id: Option<String>,
}

impl Deletion {
    /// Returns the last whole second that is at least one second before the deletion.
    pub(crate) fn second_before(&self) -> Timestamp {
        Timestamp::from_second(self.began.as_second() - 1).unwrap_or(self.began)
    }
}

impl Bucket {
    /// Returns the end of the interval, in seconds since the Unix epoch.
    pub(crate) fn end_second(&self) -> i64 {
        self.from.as_second() + i64::from(self.seconds)
    }

    fn contains(&self, at: Timestamp) -> bool {
        self.from <= at && at.as_second() < self.end_second()
    }

    /// Extends the interval to the aligned one of `seconds` that contains its start.
    fn widen(&mut self, seconds: u32) {
        let start = align(self.from, seconds);
        (self.from, self.seconds) = (Timestamp::from_second(start).unwrap_or(self.from), seconds);
    }

    fn absorb(&mut self, other: &mut Self) {
        self.puts = self.puts.saturating_add(other.puts);
        self.deletes = self.deletes.saturating_add(other.deletes);
        let keys = |bucket: &Self| bucket.deletion.as_ref().map(|deletion| deletion.keys);
        if keys(other) > keys(self) {
            self.deletion = other.deletion.take();
        }
    }
}

/// Rounds a time down to a multiple of `seconds` since the Unix epoch.
fn align(at: Timestamp, seconds: u32) -> i64 {
    at.as_second() - at.as_second().rem_euclid(seconds.into())
}

impl Activity {
    /// Whether nothing has been recorded.
    pub(crate) fn is_empty(&self) -> bool {
        self.buckets.is_empty() && self.observed.is_empty() && self.restores.is_empty()
    }

    /// Adds one report of the capture process.
    pub fn record(&mut self, line: &ActivityLine) {
        if let Some(id) = &line.cluster_id
            && self.cluster_id.replace(id.clone()).is_some_and(|before| before != *id)
        {
            self.record_restore(line.until, Some(id.clone()));
        }
        if let Some(from) = line.observed_since.filter(|from| *from < line.until) {
            match self.observed.last_mut().filter(|last| (last.from..=last.to).contains(&from)) {
                Some(last) => last.to = last.to.max(line.until),
                None => push_bounded(&mut self.observed, Period { from, to: line.until }),
            }
        }
        let deletion = line.incident.map(|IncidentLine { first, keys }| Deletion {
            began: first.at,
            revision_before: first.revision.saturating_sub(1),
            cluster_id: line.cluster_id.clone(),
            keys,
            delayed: first.delayed,
        });
        if line.puts == 0 && line.deletes == 0 {
            return;
        }
        let (puts, deletes) = (line.puts, line.deletes);
        let mut bucket = Bucket { from: line.until, seconds: 0, puts, deletes, deletion };
        bucket.widen(BUCKET_SECONDS);
        match self.buckets.last_mut().filter(|last| last.contains(line.until)) {
            Some(last) => last.absorb(&mut bucket),
            None => {
                let needs_compaction = self.buckets.last().is_some_and(|last| {
                    last.from > bucket.from || align(last.from, 600) != align(bucket.from, 600)
                });
                self.buckets.push(bucket);
                if needs_compaction {
                    self.compact(line.until);
                }
            }
        }
    }

    /// Records that the cluster has started a new history.
    pub fn record_restore(&mut self, at: Timestamp, new_cluster_id: Option<String>) {
        let is_same = |last: &&mut Restore| {
            at.duration_since(last.at).abs() < RESTORE_DURATION
                && last.new_cluster_id.is_some() != new_cluster_id.is_some()
        };
        match self.restores.last_mut().filter(is_same) {
            Some(last) => last.new_cluster_id = last.new_cluster_id.take().or(new_cluster_id),
            None => push_bounded(&mut self.restores, Restore { at, new_cluster_id }),
        }
    }

    /// Merges old buckets, and drops what has expired or was recorded with a clock far ahead.
    fn compact(&mut self, now: Timestamp) {
        let now = now.as_second();
        let is_kept =
            |at: Timestamp| (now - RETENTION_SECONDS..now + 3600).contains(&at.as_second());
        self.observed.retain(|period| is_kept(period.to));
        self.restores.retain(|restore| is_kept(restore.at));
        self.buckets.retain(|bucket| is_kept(bucket.from));
        for bucket in &mut self.buckets {
            let is_due = |(age, seconds): &(i64, u32)| {
                *seconds > bucket.seconds
                    && align(bucket.from, *seconds) + i64::from(*seconds) + age <= now
            };
            if let Some((_, seconds)) = MERGED_WIDTHS.into_iter().find(is_due) {
                bucket.widen(seconds);
            }
        }
        self.buckets.sort_by_key(|bucket| bucket.from);
        self.buckets.dedup_by(|next, kept| {
            let is_within = kept.contains(next.from);
            if is_within {
                kept.absorb(next);
            }
            is_within
        });
    }

    /// Returns the buckets that overlap a time range.
    pub(crate) fn buckets_within(&self, range: Period) -> impl Iterator<Item = &Bucket> {
        self.buckets.iter().filter(move |bucket| {
            bucket.from <= range.to && bucket.end_second() > range.from.as_second()
        })
    }

    /// Returns the known deletions that began in a time range, largest first.
    pub(crate) fn deletions(&self, range: Period) -> Vec<&Deletion> {
        let all = self.buckets.iter().filter_map(|bucket| bucket.deletion.as_ref());
        let mut found: Vec<_> =
            all.filter(|deletion| (range.from..=range.to).contains(&deletion.began)).collect();
        // A deletion is in each bucket that it spans, with its count up to then.
        found.sort_by_key(|deletion| (deletion.began, std::cmp::Reverse(deletion.keys)));
        found.dedup_by_key(|deletion| deletion.began);
        found.sort_by_key(|deletion| std::cmp::Reverse((deletion.keys, deletion.began)));
        found
    }

    /// Returns the parts of a time range in which changes may have been missed, oldest first.
    pub(crate) fn unobserved(&self, range: Period) -> Vec<Period> {
        let mut observed = self.observed.clone();
        observed.sort_by_key(|period| period.from);
        let (mut found, mut from) = (Vec::new(), range.from);
        for period in observed {
            found.push(Period { from, to: period.from.min(range.to) });
            from = from.max(period.to);
        }
        found.push(Period { from, to: range.to });
        found.retain(|period| period.from < period.to);
        found
    }

    /// Returns the restore point just before a deletion, as `CLUSTER:REVISION`. Returns `None` if a
    /// restore that kept the cluster ID may have used the revision a second time.
    pub(crate) fn point_before(&self, deletion: &Deletion) -> Option<String> {
        let cluster = deletion.cluster_id.as_ref()?;
        let is_reused = self.restores.iter().any(|restore| restore.new_cluster_id.is_none());
        (deletion.delayed || !is_reused).then(|| format!("{cluster}:{}", deletion.revision_before))
    }
}

fn push_bounded<T>(list: &mut Vec<T>, item: T) {
    list.drain(..list.len().saturating_sub(LIST_LENGTH_MAX - 1));
    list.push(item);
}

#[cfg(test)]
mod tests;
