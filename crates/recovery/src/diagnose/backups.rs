//! Collects and checks the facts about the configured archives.

use super::LastVerified;
use crate::doctor::{ArchiveFacts, check_archive};
use crate::health::{Finding, Severity};
use jiff::Timestamp;
use rekindle_archive::{Archive, BaseEntry, Listing};
use rekindle_config::risks::{HostInfo, find_risks, other_recipients};
use rekindle_ops::access::archive::open_configured;
use rekindle_ops::access::key_files::unlock;
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::options::{ReadKeyOptions, StorageOptions};
use rekindle_ops::source::{AuthPolicy, Source, SourceKind, SourceOptions};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Number of most recent member hashes to compare.
const WITNESSES_READ_MAX: usize = 50;

/// Checks the configured archives and the risks in the backup configuration.
pub(super) fn check_backups(
    context: &Context,
    revision: Option<i64>,
    now: Timestamp,
    keys: &ReadKeyOptions,
    last_verified: LastVerified<'_>,
) -> Vec<Finding> {
    let Some(cluster) = context.cluster() else { return Vec::new() };
    let mut findings = Vec::new();
    for archive in &cluster.archives {
        let facts = inspect_archive(context, archive, &cluster.name, keys, last_verified)
            .unwrap_or_else(|failure| ArchiveFacts {
                location: archive.place.clone(),
                access_error: Some(failure.message),
                ..ArchiveFacts::default()
            });
        findings.extend(check_archive(&facts, revision, now));
    }
    let device = |path: &Path| {
        path.ancestors()
            .find_map(|path| std::fs::metadata(path).ok())
            .map(|metadata| metadata.dev())
    };
    let at_rest = rekindle_config::risks::at_rest_config();
    let others = |archive: &_| other_recipients(archive, || open_configured(archive).ok());
    let host =
        HostInfo { at_rest: at_rest.as_deref(), other_recipients: &others, device_id: &device };
    findings.extend(find_risks(cluster, host).into_iter().map(|warning| Finding {
        name: warning.name,
        severity: Severity::Warning,
        member: None,
        what: warning.summary,
        remedy: warning.remedy,
    }));
    findings
}

fn inspect_archive(
    context: &Context,
    archive: &rekindle_config::Archive,
    cluster: &str,
    keys: &ReadKeyOptions,
    last_verified: LastVerified<'_>,
) -> Result<ArchiveFacts, Failure> {
    let mut facts = ArchiveFacts { location: archive.place.clone(), ..ArchiveFacts::default() };
    let opened = open_configured(archive)?;
    let opened = match opened.is_encrypted().then(|| unlock(context, opened.clone(), keys)) {
        Some(Err(failure)) => {
            facts.decrypt_error = Some(failure.message);
            opened
        }
        Some(Ok(unlocked)) => unlocked,
        None => opened,
    };
    let listing = opened.list()?;
    let Some(last) = listing.bases.iter().max_by_key(|base| base.header.facts.state_at) else {
        return Ok(facts);
    };
    if facts.decrypt_error.is_some() {
        let base = &last.header.facts;
        let time = Timestamp::from_millisecond(base.state_at.0).unwrap_or_default();
        facts.newest = Some((base.last.get(), time));
        facts.highest_revision = highest_revision(&opened, &listing).ok().flatten();
        return Ok(facts);
    }
    let store = StorageOptions::default();
    // The point is only reported, not restored, so revoked access does not matter.
    let auth_policy = AuthPolicy::Unchecked;
    let access = SourceOptions { store: &store, spool: None, keys, point: None, auth_policy };
    if let SourceKind::Base(base) =
        Source::open_any(context, Path::new(&archive.place), None, &access)?.kind
    {
        let time = Timestamp::from_millisecond(base.time().0).unwrap_or_default();
        facts.newest = Some((base.revision().get(), time));
    }
    facts.highest_revision = highest_revision(&opened, &listing)?;
    facts.hash_mismatch = find_hash_mismatch(&opened)?;
    facts.verified_at = last_verified(opened.store(), cluster);
    Ok(facts)
}

/// The highest revision in any timeline of the archive.
fn highest_revision(archive: &Archive, listing: &Listing) -> Result<Option<i64>, Failure> {
    let mut newest: BTreeMap<_, &BaseEntry> = BTreeMap::new();
    for base in &listing.bases {
        let known = newest.entry(base.header.facts.timeline).or_insert(base);
        if known.header.facts.last < base.header.facts.last {
            *known = base;
        }
    }
    let mut highest = None;
    for base in newest.into_values() {
        highest = highest.max(Some(archive.log_after(base)?.last().get()));
    }
    Ok(highest)
}

/// Finds two members whose recent hashes of one revision differ. Returns their IDs and the
/// revision.
fn find_hash_mismatch(archive: &Archive) -> Result<Option<(String, String, i64)>, Failure> {
    let mut hashes = BTreeMap::new();
    let mut witnesses = archive.witnesses()?;
    let older = witnesses.len().saturating_sub(WITNESSES_READ_MAX);
    for entry in witnesses.split_off(older) {
        let facts = &entry.facts;
        // `archive verify` reports unreadable member hashes.
        let Ok(witness) = archive.read_witness(&entry) else { continue };
        let key = (facts.timeline, facts.last, facts.compact);
        let (other, hash) =
            hashes.entry(key).or_insert_with(|| (facts.member.to_string(), witness.hash)).clone();
        if hash != witness.hash {
            return Ok(Some((other, facts.member.to_string(), facts.last.get())));
        }
    }
    Ok(None)
}
