//! Recovers the buckets other than `key`, and decides whether authentication is on.
//!
//! Unlike records, the pairs of these buckets change in place, so a copy from another transaction
//! may be outdated. Using such a copy counts as a loss, unless a counter shows that it is current.
//! An intact bucket that is older than the recovered keys also counts as a loss.

use super::content::{self, Content, KeyRange, NAMES};
use super::input::SalvageError;
use super::report::{AuthOutcome, BucketReport, Origin};
use super::roots::{Root, Roots};
use crate::ids::RaftIndex;
use crate::replay::HashPassword;
use crate::replay::access::Access;
use crate::replay::change::Change;
use crate::restore::RebuildError;
use crate::revision::{RecordKey, Revision};
use crate::schema::{self, auth, meta};
use crate::user::{ROOT, has_root_role};
use crate::version::Version;
use rekindle_bolt::salvage::{Page, Pages};
use rekindle_bolt::{BulkError, BulkWriter, Layout, ReadAt};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

const AUTH_BUCKETS: [&[u8]; 3] = [schema::AUTH, schema::AUTH_ROLES, schema::AUTH_USERS];
/// The buckets that a restore replaces, or that etcd fills again.
const REPLACEABLE: [&[u8]; 5] =
    [schema::ALARM, schema::CLUSTER, schema::MEMBERS, schema::MEMBERS_REMOVED, schema::META];
/// The auth revision starts at 1. Adding the user root and granting it the root role each raise it.
const FIRST_REVISION_WITH_ROOT: u64 = 3;
const FRAME_PAGE_SIZE: usize = 4096;

/// One bucket of the output.
#[derive(Clone, Debug, Default)]
struct Recovered {
    content: Content,
    /// The keys in the lost ranges whose pairs are from copies that may be outdated.
    guessed: BTreeSet<Vec<u8>>,
    /// The lost ranges of recent copies. Outside its lost ranges, such a copy is authoritative.
    unsettled: Vec<Vec<KeyRange>>,
    /// The last source that contributed.
    origin: Option<Origin>,
    /// Whether the bucket is older than the last recovered key, and may have changed since.
    is_outdated: bool,
}

impl Recovered {
    fn new(content: Content, origin: Origin) -> Self {
        let origin = (content.lost.is_empty() || !content.pairs.is_empty()).then_some(origin);
        Self { content, origin, ..Self::default() }
    }

    fn is_intact(&self) -> bool {
        self.content.lost.is_empty()
    }

    fn is_certain(&self) -> bool {
        self.is_intact() && !self.is_outdated
    }

    /// Adds the pairs that are within a lost range and are still missing.
    fn guess(&mut self, pairs: &BTreeMap<Vec<u8>, Vec<u8>>, origin: Origin) {
        for (key, value) in pairs {
            let mut lost = std::iter::once(&self.content.lost).chain(&self.unsettled);
            if lost.all(|lost| content::contains(lost, key)) && self.content.get(key).is_none() {
                self.content.pairs.insert(key.clone(), value.clone());
                self.guessed.insert(key.clone());
                self.origin = Some(origin);
            }
        }
    }

    fn forget_guesses(&mut self) {
        let guessed = std::mem::take(&mut self.guessed);
        self.content.pairs.retain(|key, _| !guessed.contains(key));
        self.unsettled.clear();
    }

    /// Reads a bucket from the newest root, and fills its lost ranges from the rest of the file.
    fn read(pages: &Pages<&dyn ReadAt>, roots: &Roots, name: &[u8]) -> Result<Self, SalvageError> {
        let newest = roots.list.first();
        let content = match newest {
            Some(root) => root.content(pages, name)?.unwrap_or_default(),
            None => Content::all_lost(),
        };
        let origin = if roots.is_root_lost { Origin::OlderTree } else { Origin::Tree };
        let mut bucket = Self::new(content, origin);
        if bucket.is_intact() {
            return Ok(bucket);
        }
        let is_auth = AUTH_BUCKETS.contains(&name);
        let revision = newest.and_then(|root| root.auth_revision).filter(|_| is_auth);
        let is_same = |root: &Root| revision.is_some() && root.auth_revision == revision;
        // An alarm from long ago may have been disarmed, and would block the restored cluster.
        let is_usable = |root: &&Root| root.is_named || name != schema::ALARM;
        let mut older: Vec<&Root> = roots.list.iter().skip(1).filter(is_usable).collect();
        if is_auth {
            older.sort_by_key(|root| Reverse((is_same(root), root.auth_revision)));
        }
        for root in older {
            let Some(copy) = root.content(pages, name)? else { continue };
            if is_same(root) && copy.lost.is_empty() {
                return Ok(Self::new(copy, Origin::OlderTree));
            }
            bucket.guess(&copy.pairs, Origin::OlderTree);
            if root.is_named || is_same(root) || REPLACEABLE.contains(&name) {
                bucket.unsettled.push(copy.lost);
            }
        }
        bucket.guess(&scattered_pairs(pages, roots, name)?, Origin::UnreachablePages);
        Ok(bucket)
    }
}

/// The pairs of all leaves of a bucket. Their age is unknown. Of two values, the longer one is
/// taken, because roles and permissions are granted more often than they are revoked.
fn scattered_pairs(
    pages: &Pages<&dyn ReadAt>,
    roots: &Roots,
    name: &[u8],
) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, SalvageError> {
    let (mut pairs, mut buffer) = (BTreeMap::<Vec<u8>, Vec<u8>>::new(), Vec::new());
    for id in roots.leaves.get(name).into_iter().flatten() {
        let page = pages.read(*id, &mut buffer)?;
        let Some(Page::Leaf { leaf, has_blank_overflow: false, .. }) = page else { continue };
        for pair in leaf.pairs().filter(|pair| content::recognise(pair) == Some(name)) {
            let value = pairs.entry(pair.key.to_vec()).or_default();
            if pair.value.len() > value.len() {
                *value = pair.value.to_vec();
            }
        }
    }
    Ok(pairs)
}

/// All buckets other than `key`.
#[derive(Clone, Debug, Default)]
pub(super) struct Buckets {
    /// The buckets that were not read intact from the current tree. Set by [`Self::finish`].
    pub reports: Vec<BucketReport>,
    /// Set by [`Self::finish`].
    pub auth: AuthOutcome,
    /// Whether the `lease` bucket has every lease of the source's last transaction.
    pub are_leases_complete: bool,
    buckets: BTreeMap<Vec<u8>, Recovered>,
    /// Whether the newest root is that of the last transaction.
    is_current: bool,
    /// Like `is_current`, for the source of the auth buckets.
    is_auth_current: bool,
    /// Whether an entry that was not replayed asks to enable authentication.
    is_enabling_omitted: bool,
    /// The highest auth revision of all roots and fill sources.
    highest_auth_revision: Option<u64>,
    /// The revision of a replayed compaction. etcd removes its records at start-up.
    pub scheduled_compaction: Option<Revision>,
    /// The consistent index and the compact revision of the newest root.
    progress: Option<(RaftIndex, Option<Revision>)>,
}

impl Buckets {
    pub(super) fn read(pages: &Pages<&dyn ReadAt>, roots: &Roots) -> Result<Self, SalvageError> {
        let names: BTreeSet<&[u8]> = roots.list.iter().flat_map(Root::names).chain(NAMES).collect();
        let newest = roots.list.first();
        let mut buckets = BTreeMap::new();
        for name in names.into_iter().filter(|name| *name != schema::KEY) {
            let bucket = Recovered::read(pages, roots, name)?;
            let exists = newest.is_some_and(|root| root.names().any(|own| own == name));
            if exists || NAMES.contains(&name) || !bucket.is_intact() {
                buckets.insert(name.to_vec(), bucket);
            }
        }
        let are_leases_intact = buckets.get(schema::LEASE).is_some_and(Recovered::is_intact);
        Ok(Self {
            are_leases_complete: roots.is_current && are_leases_intact,
            buckets,
            is_current: roots.is_current,
            is_auth_current: roots.is_current,
            highest_auth_revision: roots.list.iter().filter_map(|root| root.auth_revision).max(),
            progress: newest.and_then(|r| Some((r.consistent_index?, r.compaction.revision()))),
            ..Self::default()
        })
    }

    /// Fills the lost ranges from a fill source. If that source is newer, its leases and auth
    /// buckets are used too.
    pub(super) fn fill_from(&mut self, other: &Self, index: usize) {
        let origin = Origin::Fill(index);
        let (own_auth, their_auth) = (self.auth_state(), other.auth_state());
        let is_level = self.progress.zip(other.progress).is_some_and(|(own, theirs)| {
            theirs.0 >= own.0 && theirs.1 >= own.1 && their_auth >= own_auth
        });
        let (has_auth, they_have_auth) =
            (self.is_intact(schema::AUTH), other.is_intact(schema::AUTH));
        let takes_auth = they_have_auth && if has_auth { their_auth > own_auth } else { is_level };
        let is_same_auth =
            has_auth && they_have_auth && own_auth.0.is_some() && own_auth.0 == their_auth.0;
        for (name, own) in self.buckets.iter_mut().filter(|(name, _)| *name != schema::ALARM) {
            let Some(theirs) = other.buckets.get(name) else { continue };
            let is_auth = AUTH_BUCKETS.contains(&name.as_slice());
            let repairs = !own.is_intact() && theirs.is_intact();
            if is_auth && (takes_auth || (is_same_auth && repairs)) {
                let old = std::mem::replace(own, theirs.clone());
                own.guess(&old.content.pairs, origin);
                own.origin = Some(origin);
            } else if name == schema::LEASE && is_level && theirs.is_intact() {
                own.forget_guesses();
                let before = own.content.pairs.len();
                own.content.pairs.extend(theirs.content.pairs.clone());
                own.content.lost.clear();
                if repairs || own.content.pairs.len() > before {
                    own.origin = Some(origin);
                }
                self.are_leases_complete |= other.are_leases_complete;
            } else {
                if is_auth && repairs && own_auth.0.is_some() && their_auth > own_auth {
                    own.forget_guesses();
                }
                own.guess(&theirs.content.pairs, origin);
            }
        }
        if takes_auth {
            self.is_auth_current = other.is_auth_current && (self.is_auth_current || is_level);
        }
        self.highest_auth_revision = self.highest_auth_revision.max(other.highest_auth_revision);
    }

    /// Marks the buckets as older than the recovered keys, except those that a fill source in
    /// `recent` confirms. These sources, each with its index, have the last recovered revision.
    pub(super) fn mark_outdated(&mut self, recent: &[(usize, Self)]) {
        for (name, own) in &mut self.buckets {
            own.is_outdated = true;
            for (index, other) in recent {
                let Some(theirs) = other.buckets.get(name).filter(|theirs| theirs.is_intact())
                else {
                    continue;
                };
                // A lease that is no longer in use only expires again, so extra ones are harmless.
                if name == schema::LEASE {
                    let before = own.content.pairs.len();
                    own.content.pairs.extend(theirs.content.pairs.clone());
                    if own.content.pairs.len() > before {
                        own.origin = Some(Origin::Fill(*index));
                    }
                }
                own.is_outdated &=
                    name != schema::LEASE && own.content.pairs != theirs.content.pairs;
            }
            // An alarm may have been disarmed since, and would block the restored cluster.
            if name == schema::ALARM && own.is_outdated && !own.content.pairs.is_empty() {
                *own = Recovered::new(Content::all_lost(), Origin::OlderTree);
            }
        }
        self.are_leases_complete &= self.is_certain(schema::LEASE);
    }

    /// Decides whether authentication is on in the output, and writes the reports.
    pub(super) fn finish(&mut self) {
        self.auth = self.decide_auth();
        let is_on = matches!(self.auth, AuthOutcome::On | AuthOutcome::OnIncomplete);
        if is_on != self.auth_state().1 {
            self.pairs_mut(schema::AUTH).insert(auth::ENABLED.to_vec(), vec![u8::from(is_on)]);
        }
        let report = |(name, bucket): (&Vec<u8>, &Recovered)| {
            let is_harmless = REPLACEABLE.contains(&name.as_slice())
                || (name == schema::AUTH && self.auth == AuthOutcome::Off);
            let is_loss = !bucket.is_certain() && !is_harmless;
            let is_filled = matches!(bucket.origin, Some(Origin::Fill(_)));
            let is_current = self.is_current && bucket.origin == Some(Origin::Tree);
            let is_from_elsewhere = is_filled || !(is_current || bucket.content.pairs.is_empty());
            (is_loss || !bucket.is_intact() || is_from_elsewhere).then(|| BucketReport {
                name: String::from_utf8_lossy(name).into_owned(),
                origin: bucket.origin,
                is_loss,
            })
        };
        self.reports = self.buckets.iter().filter_map(report).collect();
    }

    fn decide_auth(&self) -> AuthOutcome {
        let (revision, is_enabled) = self.auth_state();
        let root = self.content(schema::AUTH_USERS).and_then(|users| users.get(ROOT));
        let has_admin = root.is_some_and(has_root_role);
        let is_intact = self.is_intact(schema::AUTH);
        let is_current = self.is_certain(schema::AUTH) && self.is_auth_current;
        let is_superseded = !is_current && self.highest_auth_revision > revision;
        let is_complete = !is_superseded && AUTH_BUCKETS.iter().all(|name| self.is_certain(name));
        // Authentication cannot be on without the root user.
        let has_no_root = root.is_none() && self.is_certain(schema::AUTH_USERS);
        let is_off = is_current || has_no_root || (root.is_none() && self.is_certain(schema::AUTH));
        let is_lost = !is_intact && self.get(schema::AUTH).next().is_none();
        match (is_enabled || is_lost, has_admin) {
            (true, true) if is_complete => AuthOutcome::On,
            (true, true) => AuthOutcome::OnIncomplete,
            (true, false) if is_enabled => AuthOutcome::TurnedOff,
            (true, false) => AuthOutcome::Unknown,
            (false, _) if is_off && !is_superseded => AuthOutcome::Off,
            (false, _) => AuthOutcome::Unknown,
        }
    }

    /// Records that an entry that was not replayed may have enabled authentication.
    pub(super) fn doubt_disabled_auth(&mut self) {
        self.is_enabling_omitted = true;
        if self.auth == AuthOutcome::Off {
            self.auth = AuthOutcome::Unknown;
        }
    }

    /// Whether authentication is off in the output, although something shows that it may have been on.
    pub(super) fn may_open_access(&self) -> bool {
        let has_traces = self.is_enabling_omitted
            || self.get(schema::AUTH_USERS).next().is_some()
            || self.highest_auth_revision >= Some(FIRST_REVISION_WITH_ROOT);
        self.auth == AuthOutcome::TurnedOff || (self.auth == AuthOutcome::Unknown && has_traces)
    }

    /// The auth revision, and whether authentication is on. A later state is greater: etcd raises
    /// the revision when it disables authentication, but not when it enables it.
    fn auth_state(&self) -> (Option<u64>, bool) {
        self.content(schema::AUTH).map_or((None, false), |content| {
            (content.number(auth::REVISION), content.get(auth::ENABLED) == Some(&[1]))
        })
    }

    fn is_intact(&self, bucket: &[u8]) -> bool {
        self.buckets.get(bucket).is_some_and(Recovered::is_intact)
    }

    pub(super) fn is_certain(&self, bucket: &[u8]) -> bool {
        self.buckets.get(bucket).is_some_and(Recovered::is_certain)
    }

    fn content(&self, bucket: &[u8]) -> Option<&Content> {
        self.buckets.get(bucket).map(|bucket| &bucket.content)
    }

    fn pairs_mut(&mut self, bucket: &[u8]) -> &mut BTreeMap<Vec<u8>, Vec<u8>> {
        &mut self.buckets.entry(bucket.to_vec()).or_default().content.pairs
    }

    /// The pairs of a bucket, ascending.
    pub(super) fn get<'a>(
        &'a self,
        bucket: &[u8],
    ) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let pairs = self.content(bucket).into_iter().flat_map(|content| &content.pairs);
        pairs.map(|(key, value)| (key.as_slice(), value.as_slice()))
    }

    /// The alarms and the authentication that a replay starts from. They include the entries up to
    /// the index `as_of`.
    pub(super) fn access(&self, as_of: u64, hasher: HashPassword) -> Access {
        let certain = |name: &[u8]| {
            self.content(name).filter(|_| self.is_certain(name)).map(|own| own.pairs.clone())
        };
        let version =
            self.content(schema::CLUSTER).and_then(|own| own.get(schema::cluster::VERSION));
        let version = version.and_then(|text| Version::parse(&String::from_utf8_lossy(text)));
        // A fill source may already have the switches that are in the WAL.
        let origin = self.buckets.get(schema::AUTH).and_then(|bucket| bucket.origin);
        let is_certain =
            matches!(self.auth, AuthOutcome::Off | AuthOutcome::On) && origin == Some(Origin::Tree);
        Access {
            has_alarm: self.get(schema::ALARM).next().is_some(),
            is_auth_on: self.auth != AuthOutcome::Off,
            auth_revision: self.auth_state().0.unwrap_or_default(),
            users: certain(schema::AUTH_USERS).filter(|_| is_certain),
            roles: certain(schema::AUTH_ROLES),
            as_of,
            line: version.map(Version::line),
            hasher,
        }
    }

    /// Applies a replayed change.
    pub(super) fn apply(&mut self, change: Change) {
        change.apply(self.pairs_mut(change.bucket()));
        match change {
            Change::Compacted(revision) => self.scheduled_compaction = Revision::new(revision),
            Change::Auth(is_on) => {
                let is_complete = AUTH_BUCKETS.iter().all(|name| self.is_certain(name));
                self.auth = match (is_on, is_complete) {
                    (true, true) => AuthOutcome::On,
                    (true, false) => AuthOutcome::OnIncomplete,
                    (false, _) => AuthOutcome::Off,
                };
            }
            _ => {}
        }
    }

    /// A bbolt file with these buckets, an empty `key` bucket, and a finished compaction at
    /// `compact`. Neither a restore nor etcd's start-up requires any other key in `meta`.
    pub(super) fn frame(&self, compact: Option<Revision>) -> Result<Vec<u8>, SalvageError> {
        let layout = Layout::new(FRAME_PAGE_SIZE, FRAME_PAGE_SIZE);
        let layout = layout.ok_or(SalvageError::NothingFound)?;
        Ok(self.write(compact, layout).map_err(RebuildError::from)?)
    }

    fn write(&self, compact: Option<Revision>, layout: Layout) -> Result<Vec<u8>, BulkError> {
        let encode = |revision| RecordKey::first_of(revision).to_bytes();
        let compactions = [
            (meta::SCHEDULED_COMPACTION, compact.max(self.scheduled_compaction).map(encode)),
            (meta::FINISHED_COMPACTION, compact.map(encode)),
        ];
        let names: BTreeSet<&[u8]> = self.buckets.keys().map(Vec::as_slice).chain(NAMES).collect();
        let mut writer = BulkWriter::new(Vec::new(), layout)?;
        for name in names {
            let mut pairs: BTreeMap<&[u8], &[u8]> = self.get(name).collect();
            if name == schema::META {
                for (key, revision) in &compactions {
                    pairs.remove(key);
                    pairs.extend(revision.as_deref().map(|value| (*key, value)));
                }
            }
            let mut bucket = writer.bucket(name)?;
            pairs.into_iter().try_for_each(|(key, value)| bucket.put(key, value))?;
            writer = bucket.finish()?;
        }
        let mut file = writer.finish()?;
        file.out.splice(..file.metas.len(), file.metas);
        Ok(file.out)
    }
}

#[cfg(test)]
mod tests {
    use super::super::roots::tests::{Pairs, State, TestFile};
    use super::*;
    use crate::backend::Backend;
    use crate::lease::Lease;

    /// The first page of the first bucket that is not inline.
    const FIRST_PAGE: u64 = 2;

    /// The user `root`, and `others` more. From 10 on they are not inline, from 50 on a tree.
    fn users(others: usize) -> Pairs {
        let user = |name: String| {
            let password = [b"\x12\x3c$2a$".as_slice(), &[b'x'; 56]].concat();
            let value = [&[0x0a, name.len() as u8], name.as_bytes(), &password, b"\x1a\x04root"];
            (name.clone().into_bytes(), value.concat())
        };
        let others = (0..others).map(|number| format!("user{number:03}"));
        std::iter::once("root".to_owned()).chain(others).map(user).collect()
    }

    fn leases(ids: std::ops::Range<i64>) -> Pairs {
        let leases = ids.map(|id| Lease { id, ttl_s: 60 });
        leases.map(|lease| (lease.key().to_vec(), lease.to_bytes())).collect()
    }

    fn secured(index: u64, revision: u64, others: usize) -> State {
        State::at(index).auth(true, revision).with(schema::AUTH_USERS, users(others))
    }

    fn read(file: &TestFile) -> Buckets {
        let (pages, roots) = file.open();
        Buckets::read(&pages, &roots).unwrap()
    }

    fn salvage(file: &TestFile, fills: &[State]) -> Buckets {
        let mut buckets = read(file);
        for (index, fill) in fills.iter().enumerate() {
            buckets.fill_from(&read(&fill.file()), index);
        }
        buckets.finish();
        let facts = Backend::open(buckets.frame(None).unwrap()).unwrap().facts().unwrap();
        let is_on = matches!(buckets.auth, AuthOutcome::On | AuthOutcome::OnIncomplete);
        assert_eq!(facts.auth.enabled, is_on);
        buckets
    }

    fn pairs(buckets: &Buckets, name: &[u8]) -> Pairs {
        buckets.get(name).map(|(key, value)| (key.to_vec(), value.to_vec())).collect()
    }

    fn reports(buckets: &Buckets) -> Vec<(&str, Option<Origin>, bool)> {
        buckets.reports.iter().map(|it| (it.name.as_str(), it.origin, it.is_loss)).collect()
    }

    #[test]
    fn an_intact_file_is_copied_with_its_unknown_buckets() {
        let state = secured(100, 7, 100).with(schema::LEASE, leases(1..500));
        let state = state.with(b"other", vec![(b"a".to_vec(), b"b".to_vec())]);
        let buckets = salvage(&state.file(), &[]);
        assert_eq!((buckets.auth, reports(&buckets)), (AuthOutcome::On, vec![]));
        assert!(buckets.are_leases_complete);
        assert!(buckets.frame(None).unwrap() == state.file().0);
        let compact = Revision::new(9);
        let facts = Backend::open(buckets.frame(compact).unwrap()).unwrap().facts().unwrap();
        assert_eq!((facts.compaction.scheduled, facts.compaction.finished), (compact, compact));
    }

    #[test]
    fn freed_users_are_a_loss_unless_a_fill_source_has_the_same_auth_revision() {
        let mut file = secured(100, 7, 100).file();
        // The freed leaves have deleted users, but none of them is in the lost range.
        let mut old = secured(90, 6, 110).file();
        for page in FIRST_PAGE..old.root() {
            file.append(old.page(page));
        }
        file.page(FIRST_PAGE).fill(0);
        for (fills, auth, origin, is_loss) in [
            (vec![], AuthOutcome::OnIncomplete, Origin::UnreachablePages, true),
            (vec![secured(80, 6, 110)], AuthOutcome::OnIncomplete, Origin::UnreachablePages, true),
            (vec![secured(95, 7, 100)], AuthOutcome::On, Origin::Fill(0), false),
        ] {
            let buckets = salvage(&file, &fills);
            assert_eq!(buckets.auth, auth);
            assert_eq!(reports(&buckets), [("authUsers", Some(origin), is_loss)]);
            assert_eq!(pairs(&buckets, schema::AUTH_USERS), users(100));
        }
    }

    #[test]
    fn a_page_of_another_bucket_is_not_taken_for_users() {
        let mut file = secured(100, 7, 20).file();
        let mut other = State::at(90).with(schema::LEASE, leases(1..100)).file();
        file.put(FIRST_PAGE, other.page(FIRST_PAGE));
        let buckets = salvage(&file, &[]);
        assert_eq!((buckets.auth, buckets.may_open_access()), (AuthOutcome::TurnedOff, true));
        assert_eq!(reports(&buckets), [("authUsers", None, true)]);
    }

    #[test]
    fn a_branch_that_is_its_own_child_loses_only_that_range() {
        let mut file = secured(100, 7, 100).file();
        let branch = file.root() - 1;
        file.page(branch)[24..32].copy_from_slice(&branch.to_le_bytes());
        let buckets = salvage(&file, &[]);
        assert_eq!(buckets.auth, AuthOutcome::OnIncomplete);
        assert_eq!(pairs(&buckets, schema::AUTH_USERS), users(100));
    }

    #[test]
    fn a_lost_leaf_of_the_root_does_not_turn_authentication_off_silently() {
        let off = State::at(90);
        for (older, want) in [
            (None, AuthOutcome::Unknown),
            (Some(secured(90, 7, 1)), AuthOutcome::OnIncomplete),
            (Some(off.clone().with(schema::AUTH_USERS, users(0))), AuthOutcome::Unknown),
            (Some(off), AuthOutcome::Unknown),
        ] {
            for loses_branch in [false, true] {
                let mut file = older.clone().unwrap_or(State::at(90)).file();
                if older.is_none() {
                    file.page(file.root()).fill(0);
                }
                let [branch, left, _] = file.append_split_root(&secured(100, 7, 1));
                file.name(0, branch);
                file.page(left).fill(0);
                if loses_branch {
                    file.page(branch).fill(0);
                }
                let buckets = salvage(&file, &[]);
                assert_eq!(buckets.auth, want);
                assert!(buckets.reports.iter().any(|it| it.name == "authUsers" && it.is_loss));
            }
        }
    }

    #[test]
    fn without_a_root_a_root_user_turns_authentication_on() {
        let mut file = secured(100, 7, 20).with(schema::LEASE, leases(1..100)).file();
        file.page(file.root()).fill(0);
        let buckets = salvage(&file, &[]);
        assert_eq!(buckets.auth, AuthOutcome::OnIncomplete);
        assert_eq!(pairs(&buckets, schema::LEASE), leases(1..100));
        assert!(!buckets.are_leases_complete);
        assert_eq!(salvage(&file, &[State::at(50)]).auth, AuthOutcome::Unknown);
    }

    #[test]
    fn only_a_fill_source_that_is_ahead_changes_intact_buckets() {
        let state = secured(100, 7, 1).auth(false, 7).with(schema::LEASE, leases(1..3));
        for (fill, auth, others, last_lease) in [
            (secured(90, 6, 2), AuthOutcome::Off, 1, 2),
            (secured(110, 7, 1), AuthOutcome::On, 1, 4),
            (secured(110, 9, 2), AuthOutcome::On, 2, 4),
        ] {
            let buckets = salvage(&state.file(), &[fill.with(schema::LEASE, leases(2..5))]);
            assert_eq!(buckets.auth, auth);
            assert_eq!(pairs(&buckets, schema::AUTH_USERS), users(others));
            assert_eq!(pairs(&buckets, schema::LEASE), leases(1..last_lease + 1));
            assert!(buckets.reports.iter().all(|report| !report.is_loss));
        }
    }

    #[test]
    fn outdated_buckets_are_a_loss_unless_a_recent_fill_source_confirms_them() {
        let other = |value: &[u8]| vec![(b"a".to_vec(), value.to_vec())];
        let state = State::at(100).with(b"other", other(b"old"));
        let all = ["auth", "authRoles", "authUsers", "lease", "other"];
        for (recent, auth, lost) in [
            (None, AuthOutcome::Unknown, &all[..]),
            (Some(state.clone().with(schema::LEASE, leases(1..3))), AuthOutcome::Off, &[]),
            (Some(state.clone().with(b"other", other(b"new"))), AuthOutcome::Off, &["other"]),
        ] {
            let mut buckets = read(&state.file());
            let fills: Vec<_> = recent.iter().map(|fill| (0, read(&fill.file()))).collect();
            buckets.mark_outdated(&fills);
            buckets.finish();
            let losses = reports(&buckets).into_iter().filter(|(.., is_loss)| *is_loss);
            assert_eq!(losses.map(|(name, ..)| name).collect::<Vec<_>>(), lost);
            assert_eq!(buckets.auth, auth);
            let leases = recent.map(|fill| fill.0[schema::LEASE].clone()).unwrap_or_default();
            assert_eq!(pairs(&buckets, schema::LEASE), leases);
        }
        let corrupt_alarm = vec![(vec![0x08, 1, 0x10, 2], Vec::new())];
        let mut buckets = read(&secured(100, 7, 1).with(schema::ALARM, corrupt_alarm).file());
        assert_eq!(pairs(&buckets, schema::ALARM).len(), 1);
        buckets.mark_outdated(&[]);
        buckets.finish();
        assert_eq!(
            (buckets.auth, pairs(&buckets, schema::ALARM)),
            (AuthOutcome::OnIncomplete, vec![])
        );
    }

    #[test]
    fn values_that_etcd_cannot_parse_are_dropped() {
        for (bucket, key) in [
            (schema::META, meta::TERM),
            (schema::META, meta::CONF_STATE),
            (schema::META, meta::STORAGE_VERSION),
            (schema::CLUSTER, schema::cluster::VERSION),
            (schema::CLUSTER, schema::cluster::DOWNGRADE),
            (schema::MEMBERS, b"1a".as_slice()),
            (schema::MEMBERS_REMOVED, b"1a".as_slice()),
            (schema::ALARM, b"\xff".as_slice()),
        ] {
            let state = State::at(100).with(bucket, vec![(key.to_vec(), b"3.6".to_vec())]);
            let buckets = salvage(&state.file(), &[]);
            assert!(pairs(&buckets, bucket).is_empty());
            assert_eq!(reports(&buckets), [(str::from_utf8(bucket).unwrap(), None, false)]);
        }
    }
}
