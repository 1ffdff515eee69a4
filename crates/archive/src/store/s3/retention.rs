//! The S3 requests that read and extend Object Lock retention.

use super::client::S3Client;
use crate::store::StoreErrorKind;
use crate::store::error::classify_error;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method};
use jiff::Timestamp;
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::fmt;
use std::time::Duration;

/// The S3 Object Lock mode.
// The stricter mode is the greater one. The doc comments appear in the configuration's schema.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, JsonSchema)]
#[serde(rename = "LockMode", rename_all = "camelCase")]
pub enum RetentionMode {
    /// Users with the required permission can remove a lock.
    Governance,
    /// No user can remove a lock.
    #[default]
    Compliance,
}

impl RetentionMode {
    fn parse(text: &str) -> Option<Self> {
        let modes = [Self::Governance, Self::Compliance];
        modes.into_iter().find(|mode| mode.to_string().eq_ignore_ascii_case(text))
    }
}

impl fmt::Display for RetentionMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Governance => "GOVERNANCE",
            Self::Compliance => "COMPLIANCE",
        })
    }
}

/// The Object Lock settings for new objects in an S3 bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// The retention mode: governance or compliance.
    pub mode: RetentionMode,
    /// Minimum duration of the lock, counted from the object's creation or from the newest restore
    /// point that needs the object.
    pub period: Duration,
}

/// The lock of one object version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lock {
    pub mode: RetentionMode,
    pub until: Timestamp,
}

impl Lock {
    /// The weakest lock that satisfies both this lock and `existing`.
    fn at_least(self, existing: Option<Self>, now: Timestamp) -> Self {
        match existing.filter(|existing| existing.until > now) {
            Some(existing) => {
                Self { mode: self.mode.max(existing.mode), until: self.until.max(existing.until) }
            }
            None => self,
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct LockConfiguration {
    rule: LockRule,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct LockRule {
    default_retention: DefaultRetention,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct DefaultRetention {
    mode: String,
    days: Option<u32>,
    years: Option<u32>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ObjectRetention {
    mode: String,
    retain_until_date: String,
}

/// The bucket's default retention. `None` if it has none, or if the credentials may not read it.
pub(in crate::store) async fn bucket_default(
    s3: &S3Client,
) -> object_store::Result<Option<Retention>> {
    let found: Option<LockConfiguration> = get(s3, None, &[("object-lock", "")]).await?;
    Ok(found.and_then(|found| {
        let DefaultRetention { mode, days, years } = found.rule.default_retention;
        let years = u64::from(years.unwrap_or_default());
        // Any four years contain at most one leap day.
        let days = u64::from(days.unwrap_or_default()) + years * 365 + years.div_ceil(4);
        let period = Duration::from_secs(days * 24 * 60 * 60);
        Some(Retention { mode: RetentionMode::parse(&mode)?, period })
    }))
}

/// Gives the object with the full key `key` at least the lock `wanted`.
///
/// Both the first and the newest version are locked. The first is the right one after an attacker
/// has overwritten the object, and the newest after a repair.
pub(in crate::store) async fn extend(
    s3: &S3Client,
    key: &str,
    wanted: Lock,
) -> object_store::Result<()> {
    let versions = version_ids(s3, key).await?;
    if versions.is_empty() {
        return ObjectVersion { s3, key, id: None }.extend(wanted).await;
    }
    let first = versions.last().filter(|_| versions.len() > 1);
    for id in versions.first().into_iter().chain(first) {
        ObjectVersion { s3, key, id: Some(id) }.extend(wanted).await?;
    }
    Ok(())
}

/// The IDs of an object's versions, newest first, without delete markers. Empty if the credentials
/// may not list them.
async fn version_ids(s3: &S3Client, key: &str) -> object_store::Result<Vec<Box<str>>> {
    let (mut ids, mut after) = (Vec::new(), None);
    while let Some(page) = unless_refused(s3.list_versions(key, after.as_ref()).await)? {
        // The key sorts before all other keys that begin with it.
        let is_complete = page.versions.iter().any(|it| it.key != key);
        let own = page.versions.into_iter().filter(|it| it.key == key).map(|it| it.version);
        ids.extend(own.filter(|it| !it.is_delete_marker()).map(|it| it.id));
        after = page.next;
        if is_complete || after.is_none() {
            break;
        }
    }
    Ok(ids)
}

/// One version of an object. Without an ID, the current version.
struct ObjectVersion<'a> {
    s3: &'a S3Client,
    key: &'a str,
    id: Option<&'a str>,
}

impl ObjectVersion<'_> {
    async fn extend(&self, wanted: Lock) -> object_store::Result<()> {
        let existing = self.read().await?;
        let lock = wanted.at_least(existing, Timestamp::now());
        if existing == Some(lock) {
            return Ok(());
        }
        let Err(error) = self.write(lock, HeaderMap::new()).await else { return Ok(()) };
        if error_kind(&error) == StoreErrorKind::NotFound {
            return Ok(());
        }
        // Another host may have extended the lock meanwhile, or the server may consider it active
        // although this host's clock says otherwise.
        let Some(existing) = self.read().await? else { return Err(error) };
        let lock = wanted.at_least(Some(existing), Timestamp::MIN);
        if lock.mode != existing.mode {
            // Some servers treat even a change to the stricter mode as a bypass.
            let mut bypass = HeaderMap::new();
            bypass.insert("x-amz-bypass-governance-retention", HeaderValue::from_static("true"));
            if unless_refused(self.write(lock, bypass).await)?.is_some() {
                return Ok(());
            }
            warn_of_governance_mode(self.key);
        }
        match lock.until > existing.until {
            true => self.write(Lock { mode: existing.mode, ..lock }, HeaderMap::new()).await,
            false => Ok(()),
        }
    }

    fn query(&self) -> Vec<(&str, &str)> {
        [("retention", "")].into_iter().chain(self.id.map(|id| ("versionId", id))).collect()
    }

    /// The version's lock. `None` if it has none, or if the credentials may not read it.
    async fn read(&self) -> object_store::Result<Option<Lock>> {
        let found: Option<ObjectRetention> = get(self.s3, Some(self.key), &self.query()).await?;
        Ok(found.and_then(|found| {
            let until = found.retain_until_date.parse().ok()?;
            Some(Lock { mode: RetentionMode::parse(&found.mode)?, until })
        }))
    }

    async fn write(&self, lock: Lock, mut headers: HeaderMap) -> object_store::Result<()> {
        let Lock { mode, until } = lock;
        let body = format!(
            "<Retention xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Mode>{mode}</Mode>\
             <RetainUntilDate>{until}</RetainUntilDate></Retention>"
        );
        let digest = ring::digest::digest(&ring::digest::SHA256, body.as_bytes());
        headers.insert("content-type", HeaderValue::from_static("application/xml"));
        headers.insert("x-amz-sdk-checksum-algorithm", HeaderValue::from_static("SHA256"));
        // Cannot fail: Base64 is printable ASCII.
        if let Ok(digest) = HeaderValue::try_from(BASE64_STANDARD.encode(digest)) {
            headers.insert("x-amz-checksum-sha256", digest);
        }
        let query = self.query();
        self.s3.request(Method::PUT, Some(self.key), &query, headers, body.into()).await.map(drop)
    }
}

/// Warns once per process, because every older object of an archive is affected.
fn warn_of_governance_mode(key: &str) {
    static WARNED: std::sync::Once = std::sync::Once::new();
    WARNED.call_once(|| {
        tracing::warn!(
            "cannot change the object lock of {key} to compliance mode: older objects stay in \
             governance mode. Run one backup with the permission s3:BypassGovernanceRetention"
        );
    });
}

/// Reads an XML document. `None` if the server refuses the request, or sends another document.
async fn get<T: DeserializeOwned>(
    s3: &S3Client,
    key: Option<&str>,
    query: &[(&str, &str)],
) -> object_store::Result<Option<T>> {
    let response = s3.request(Method::GET, key, query, HeaderMap::new(), Bytes::new()).await;
    Ok(unless_refused(response)?.and_then(|(_, body)| quick_xml::de::from_reader(&*body).ok()))
}

fn error_kind(error: &object_store::Error) -> StoreErrorKind {
    classify_error("", String::new(), error).kind
}

/// Turns a permanent refusal of an optional request into `None`.
fn unless_refused<T>(result: object_store::Result<T>) -> object_store::Result<Option<T>> {
    use StoreErrorKind as K;
    result.map(Some).or_else(|error| match error_kind(&error) {
        K::Unreachable
        | K::Unavailable
        | K::Throttled
        | K::NoCredentials
        | K::CredentialProcess => Err(error),
        _ => Ok(None),
    })
}

#[cfg(test)]
mod tests {
    use super::RetentionMode::{Compliance, Governance};
    use super::*;

    #[test]
    fn an_active_lock_is_never_weakened() {
        let lock = |(mode, second)| Lock { mode, until: Timestamp::from_second(second).unwrap() };
        let check = |wanted, existing, want| {
            let now = Timestamp::from_second(10).unwrap();
            assert_eq!(lock(wanted).at_least(Some(lock(existing)), now), lock(want));
        };
        check((Compliance, 30), (Compliance, 20), (Compliance, 30));
        check((Compliance, 20), (Compliance, 30), (Compliance, 30));
        check((Governance, 30), (Compliance, 20), (Compliance, 30));
        check((Compliance, 20), (Governance, 30), (Compliance, 30));
        check((Governance, 30), (Compliance, 5), (Governance, 30));
    }
}
