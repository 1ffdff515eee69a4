//! Reads one bucket other than `key` past corrupt pages, and recognises the pairs of each bucket.

use super::input::SalvageError;
use crate::backend::Alarm;
use crate::membership::Member;
use crate::revision::RecordKey;
use crate::schema::{self, auth, cluster, meta};
use crate::user::USER_ROLE;
use crate::version::Version;
use crate::wire::{Field, Fields, Value};
use rekindle_bolt::format::KEY_SIZE_MAX;
use rekindle_bolt::salvage::{BucketRoot, Page, Pages};
use rekindle_bolt::{Bucket, Leaf, PageId, Pair, ReadAt};
use serde_json::{Map, Value as Json};
use std::collections::{BTreeMap, HashSet};

/// The buckets that etcd creates, ascending.
pub(super) const NAMES: [&[u8]; 10] = [
    schema::ALARM,
    schema::AUTH,
    schema::AUTH_ROLES,
    schema::AUTH_USERS,
    schema::CLUSTER,
    schema::KEY,
    schema::LEASE,
    schema::MEMBERS,
    schema::MEMBERS_REMOVED,
    schema::META,
];

/// The keys from `start` (inclusive) to `end` (exclusive). The default range contains all keys.
#[derive(Clone, Debug, Default)]
pub(super) struct KeyRange {
    pub start: Vec<u8>,
    pub end: Option<Vec<u8>>,
}

impl KeyRange {
    fn ends_after(&self, key: &[u8]) -> bool {
        self.end.as_deref().is_none_or(|end| key < end)
    }
}

/// Whether `key` is in one of `ranges`, which must be sorted and must not overlap.
pub(super) fn contains(ranges: &[KeyRange], key: &[u8]) -> bool {
    let at = ranges.partition_point(|range| !range.ends_after(key));
    ranges.get(at).is_some_and(|range| range.start.as_slice() <= key)
}

/// The readable content of a bucket in one tree.
#[derive(Clone, Debug, Default)]
pub(super) struct Content {
    pub pairs: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The ranges in which pairs may be missing, ascending.
    pub lost: Vec<KeyRange>,
}

impl Content {
    pub(super) fn all_lost() -> Self {
        Self { pairs: BTreeMap::new(), lost: vec![KeyRange::default()] }
    }

    /// Reads the valid pairs of the bucket `name` from at most `limit` pages.
    pub(super) fn read(
        pages: &Pages<&dyn ReadAt>,
        name: &[u8],
        bucket: &Bucket,
        limit: usize,
    ) -> Result<Self, SalvageError> {
        let mut pairs = BTreeMap::new();
        let mut take = |leaf: &Leaf<'_>| {
            let valid = leaf.pairs().filter(|pair| belongs_to(name, pair));
            let before = pairs.len();
            pairs.extend(valid.map(|pair| (pair.key.to_vec(), pair.value.to_vec())));
            pairs.len() == before + leaf.len()
        };
        let lost = match bucket.locate() {
            Some(BucketRoot::Page(top)) => walk(pages, top, limit, take)?,
            Some(BucketRoot::Inline(leaf)) if take(&leaf) => Vec::new(),
            _ => vec![KeyRange::default()],
        };
        // The two keys of `auth` are meaningful only together.
        let is_useless = name == schema::AUTH && !lost.is_empty();
        Ok(if is_useless { Self::all_lost() } else { Self { pairs, lost } })
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        self.pairs.get(key).map(Vec::as_slice)
    }

    pub(super) fn number(&self, key: &[u8]) -> Option<u64> {
        self.get(key)?.try_into().ok().map(u64::from_be_bytes)
    }
}

/// Passes the leaves below `top` to `take`, which returns whether it accepts all pairs. Reads at
/// most `limit` pages, and none twice. Returns the lost ranges, ascending.
pub(super) fn walk(
    pages: &Pages<&dyn ReadAt>,
    top: PageId,
    limit: usize,
    mut take: impl FnMut(&Leaf<'_>) -> bool,
) -> Result<Vec<KeyRange>, SalvageError> {
    let (mut lost, mut buffer, mut seen) = (Vec::new(), Vec::new(), HashSet::new());
    let mut stack = vec![(top, None::<Vec<u8>>, KeyRange::default())];
    while let Some((id, separator, range)) = stack.pop() {
        // An empty bucket is stored inline, so an empty page is stale. So is a page of records.
        let fits = |first: Option<&[u8]>, last: Option<&[u8]>| {
            first.zip(last).is_some_and(|(first, last)| {
                separator.as_deref().is_none_or(|separator| separator == first)
                    && range.ends_after(last)
                    && RecordKey::parse(first).is_err()
            })
        };
        let is_new = seen.len() < limit && seen.insert(id.0);
        let is_intact = match if is_new { pages.read(id, &mut buffer)? } else { None } {
            Some(Page::Leaf { leaf, has_blank_overflow: false, .. }) => {
                let keys = || leaf.pairs().map(|pair| pair.key);
                fits(keys().next(), keys().next_back()) && take(&leaf)
            }
            Some(Page::Branch(branch)) => {
                let children: Vec<_> = branch.children().collect();
                let keys = || children.iter().map(|(key, _)| *key);
                let is_intact = fits(keys().next(), keys().next_back());
                let mut end = range.end.clone();
                for (at, (key, child)) in children.iter().enumerate().rev().filter(|_| is_intact) {
                    let start = if at == 0 { range.start.clone() } else { key.to_vec() };
                    let end = end.replace(key.to_vec());
                    stack.push((*child, Some(key.to_vec()), KeyRange { start, end }));
                }
                is_intact
            }
            _ => false,
        };
        if !is_intact {
            lost.push(range);
        }
    }
    Ok(lost)
}

/// The bucket of a pair that names itself in its value: a lease, a role, a user or a member.
pub(super) fn recognise(pair: &Pair<'_>) -> Option<&'static [u8]> {
    let Pair { key, value, is_bucket } = *pair;
    let is_own_member = |member: Member| member.id.to_string().as_bytes() == key;
    if is_bucket || key.len() > KEY_SIZE_MAX {
        None
    } else if is_lease(key, value) {
        Some(schema::LEASE)
    } else if has_name(key, value) && all_fields(value, is_role_field) {
        Some(schema::AUTH_ROLES)
    } else if has_name(key, value) && all_fields(value, is_user_field) {
        Some(schema::AUTH_USERS)
    } else {
        Member::parse_json(value).is_some_and(is_own_member).then_some(schema::MEMBERS)
    }
}

/// Whether etcd could have written `pair` to the bucket `name`, and can read it at start-up.
fn belongs_to(name: &[u8], pair: &Pair<'_>) -> bool {
    let Pair { key, value, is_bucket } = *pair;
    let object = || serde_json::from_slice::<Map<String, Json>>(value).ok();
    let is_valid = match (name, key) {
        (schema::LEASE | schema::AUTH_ROLES | schema::AUTH_USERS | schema::MEMBERS, _) => {
            recognise(pair) == Some(name)
        }
        (schema::MEMBERS_REMOVED, _) => {
            value == b"removed" && key.len() <= 16 && key.iter().all(u8::is_ascii_hexdigit)
        }
        (schema::ALARM, _) => value.is_empty() && Alarm::parse(key).is_ok(),
        (schema::AUTH, auth::ENABLED) => matches!(value, [0 | 1]),
        (schema::AUTH, auth::REVISION) | (schema::META, meta::CONSISTENT_INDEX | meta::TERM) => {
            value.len() == 8
        }
        (schema::AUTH, _) => false,
        (schema::META, meta::SCHEDULED_COMPACTION | meta::FINISHED_COMPACTION) => {
            RecordKey::parse(value).is_ok()
        }
        (schema::META, meta::CONF_STATE) => object().is_some(),
        (schema::META, meta::STORAGE_VERSION) | (schema::CLUSTER, cluster::VERSION) => {
            str::from_utf8(value).is_ok_and(is_version)
        }
        (schema::CLUSTER, cluster::DOWNGRADE) => object().is_some_and(|downgrade| {
            let target = downgrade.get("target-version").and_then(Json::as_str);
            let enabled = downgrade.get("enabled").and_then(Json::as_bool);
            target.zip(enabled).is_some_and(|(target, enabled)| !enabled || is_version(target))
        }),
        _ => recognise(pair).is_none(),
    };
    is_valid && !is_bucket && key.len() <= KEY_SIZE_MAX
}

/// Whether etcd can parse `text` as a version: it needs all three numbers, and no prefix.
fn is_version(text: &str) -> bool {
    Version::parse(text).is_some_and(|version| version.to_string() == text)
}

fn all_fields(message: &[u8], is_valid: fn(Field<'_>) -> bool) -> bool {
    Fields::of(message).all(|field| field.is_ok_and(is_valid))
}

fn starts_with(message: &[u8], value: Value<'_>) -> bool {
    Fields::of(message).next() == Some(Ok(Field { number: 1, value }))
}

fn has_name(name: &[u8], message: &[u8]) -> bool {
    starts_with(message, Value::Bytes(name))
}

/// `leasepb.Lease`: ID, TTL and remaining TTL.
fn is_lease(key: &[u8], message: &[u8]) -> bool {
    key.try_into().is_ok_and(|id| starts_with(message, Value::Varint(u64::from_be_bytes(id))))
        && all_fields(message, |field| field.number > 3 || field.uint64().is_ok())
}

/// `authpb.Role`: the name, and permissions of a type, a key and a range end.
fn is_role_field(field: Field<'_>) -> bool {
    let is_permission_field = |field: Field<'_>| match field.number {
        1 => field.uint64().is_ok(),
        _ => field.bytes().is_ok(),
    };
    match field.number {
        1 => field.bytes().is_ok(),
        2 => field.bytes().is_ok_and(|permission| all_fields(permission, is_permission_field)),
        _ => false,
    }
}

/// `authpb.User`: the name, the password's hash, roles and options.
fn is_user_field(field: Field<'_>) -> bool {
    match field.number {
        1 | 2 => field.bytes().is_ok(),
        USER_ROLE => field.bytes().is_ok_and(|role| str::from_utf8(role).is_ok()),
        4 => field.bytes().is_ok_and(|options| all_fields(options, |flag| flag.uint64().is_ok())),
        _ => false,
    }
}
