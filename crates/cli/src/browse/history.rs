//! `rekindle history`: prints the versions of a key.

use super::objects::{self, KubernetesArgs};
use super::open::{Opened, Reach};
use super::shown::{change, change_json, key_bytes, lease};
use crate::archive::shown;
use crate::args::{Format, OutputArgs, StoreArgs};
use crate::failure::{Code, Failure};
use crate::output::{Halt, Lines, bytes, until_enough};
use clap::Args as ClapArgs;
use rekindle_archive::When;
use rekindle_browse::{FieldChange, History, Stored, Version, printable, printable_json};
use rekindle_etcd::{KeyValue, RecordKey};
use rekindle_k8s::{Decoder, Resource};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

/// Maximum number of changed fields that the table shows per version.
const FIELDS_MAX: usize = 12;

/// Show every version of a key, with its time and its changes.
///
/// Each time is when continuous backup received the change. For a change that was not received
/// live, the time is an estimate ("about") or an upper bound ("before"). A snapshot or a stopped
/// member has only the versions that were not compacted, and no times.
#[derive(Debug, ClapArgs)]
pub(crate) struct HistoryArgs {
    /// Source to read: ARCHIVE, ARCHIVE@POINT for the versions up to that point, a snapshot, or a
    /// stopped member's data directory.
    pub source: PathBuf,
    /// Key, or a Kubernetes object as RESOURCE/NAME
    pub key: OsString,
    /// Namespace of the object [default: default]
    #[arg(short, long, value_name = "NAME", help_heading = "Kubernetes")]
    pub namespace: Option<String>,
    #[command(flatten)]
    pub kubernetes: KubernetesArgs,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub reach: Reach,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// The versions of a key, their known times, and any errors that make the list incomplete or
/// ambiguous.
#[derive(Default)]
struct Told {
    versions: Vec<Version>,
    times: BTreeMap<RecordKey, When>,
    doubts: Vec<rekindle_archive::Error>,
}

pub(crate) fn run(args: &HistoryArgs) -> Result<(), Failure> {
    args.reach.check(&[])?;
    let source = args.reach.open(&args.source, &args.store)?;
    if source.is_live() {
        return Err(Failure::usage(
            "history cannot read earlier versions of a key from a running cluster",
        )
        .remedy("use an archive or a snapshot of the cluster as the source"));
    }
    let typed = key_bytes(&args.key);
    let decoder = args.kubernetes.decoder()?;
    let object = object_key(&args.key, args.namespace.as_deref(), &source, &decoder)?;
    let (key, told) = match object
        .map(|key| tell(&source, &key).map(|told| (key, told)))
        .transpose()?
    {
        Some((key, told)) if !told.versions.is_empty() || args.namespace.is_some() => (key, told),
        _ => (typed.to_vec(), tell(&source, typed)?),
    };
    for error in &told.doubts {
        eprintln!("warning: the history may be incomplete or incorrect: {error}");
    }
    if told.versions.is_empty() {
        let what = format!("no versions of {} found", printable(&key));
        return Err(Failure::new(Code::NotFound, what)
            .remedy("list the available keys with `rekindle keys`"));
    }
    until_enough(print(args, &decoder, &key, &told))?;
    match told.doubts.into_iter().next() {
        Some(error) => Err(error.into()),
        None => Ok(()),
    }
}

/// Returns advice on reading a deleted key or object from an earlier revision. Returns `None` if no
/// deletion is known.
pub(super) fn deleted(
    typed: &OsString,
    namespace: Option<&str>,
    source: &Opened,
    decoder: &Decoder,
) -> Option<String> {
    source.archived()?;
    let object = object_key(typed, namespace, source, decoder).ok()?;
    let keys = object.into_iter().chain([key_bytes(typed).to_vec()]);
    let mut histories = keys.filter_map(|key| tell(source, &key).ok());
    let told = histories.find(|told| !told.versions.is_empty())?;
    let last = told.versions.last().filter(|it| it.entry.is_none())?.place;
    let at = match told.times.get(&last) {
        Some(when) => format!(", {}", time(Some(*when))),
        None => String::new(),
    };
    let (revision, before) = (last.revision, last.revision.get() - 1);
    Some(format!(
        "use ARCHIVE@{before} as the source: the key was deleted at revision {revision}{at}"
    ))
}

/// Returns the etcd key of the object that `typed` names, if it names one.
fn object_key(
    typed: &OsString,
    namespace: Option<&str>,
    source: &Opened,
    decoder: &Decoder,
) -> Result<Option<Vec<u8>>, Failure> {
    let Some(names) = objects::names(std::slice::from_ref(typed)) else { return Ok(None) };
    let targets = match namespace {
        Some(_) => objects::all_targets(&names, source, decoder)?,
        None => objects::targets(&names, &Resource::built_in().collect::<Vec<_>>()),
    };
    let target = targets.and_then(|targets| targets.into_iter().next());
    let namespace = namespace.unwrap_or("default");
    Ok(target
        .and_then(|it| Some(it.resource.key_prefix(decoder.prefix(), Some(namespace)) + &it.name?))
        .map(String::into_bytes))
}

fn tell(source: &Opened, key: &[u8]) -> Result<Told, Failure> {
    let mut history = History::of(key);
    let mut told = Told::default();
    if let Some(point) = source.archived() {
        let timeline = point.entry.header.facts.timeline;
        let versions = point.archive.versions(timeline, point.revision(), key)?;
        for (record, when) in &versions.found {
            // The record was already parsed during the search.
            history.add(record.key, &KeyValue::parse(&record.value).unwrap_or_default());
            told.times.insert(record.key, *when);
        }
        told.doubts = versions.doubts;
    } else {
        until_enough(source.each_version(&mut |place, kv| {
            history.add(place, kv);
            Ok(())
        }))?;
    }
    told.versions = history.finish();
    Ok(told)
}

/// Returns the fields that changed since the previous version.
fn changes(
    (args, decoder): (&HistoryArgs, &Decoder),
    key: &[u8],
    before: Option<&Version>,
    now: &Version,
) -> Vec<FieldChange> {
    let entries = before.and_then(|it| it.entry.as_ref()).zip(now.entry.as_ref());
    let Some((before, now)) = entries else { return Vec::new() };
    let stored = |entry: &'_ rekindle_browse::Entry| entry.value.clone().unwrap_or_default();
    let (one, other) = (stored(before), stored(now));
    let one = Stored { key, value: &one, mod_revision: before.mod_revision };
    let other = Stored { key, value: &other, mod_revision: now.mod_revision };
    one.changes(&other, decoder, args.kubernetes.secrets())
}

fn print(args: &HistoryArgs, decoder: &Decoder, key: &[u8], told: &Told) -> Result<(), Halt> {
    let mut lines = Lines::new();
    let format = args.output.format();
    if format == Format::Table {
        lines.line(&row("REVISION", "TIME", "VERSION", "SIZE", "LEASE", "CHANGE"))?;
    }
    let (mut before, mut json) = (None, Vec::new());
    for version in &told.versions {
        let when = told.times.get(&version.place).copied();
        let found = || changes((args, decoder), key, before, version);
        match format {
            Format::Table => table_lines(&mut lines, before, version, when, &found())?,
            Format::Json => json.push(version_json(version, when, &found())),
            Format::Fields => lines.write(fields(version, when).as_bytes())?,
            Format::Simple => {
                let bytes =
                    version.entry.as_ref().map_or("deleted".to_owned(), |it| it.bytes.to_string());
                lines.line(&format!("{}, {}, {bytes}", version.place.revision, time(when)))?;
            }
        }
        before = Some(version);
    }
    if format == Format::Json {
        let json = json!({"key": printable(key), "versions": json});
        lines.line(&printable_json(&json.to_string()))?;
    }
    lines.flush()
}

fn row(revision: &str, time: &str, version: &str, size: &str, lease: &str, what: &str) -> String {
    format!("{revision:>12}  {time:<31} {version:>8} {size:>7} {lease:>16}  {what}")
}

fn time(when: Option<When>) -> String {
    match when {
        Some(When::Seen(at)) => shown(at),
        Some(When::Reckoned(at)) => format!("about {}", shown(at)),
        Some(When::NotAfter(at)) => format!("before {}", shown(at)),
        None => "-".to_owned(),
    }
}

fn table_lines(
    lines: &mut Lines,
    before: Option<&Version>,
    version: &Version,
    when: Option<When>,
    changes: &[FieldChange],
) -> Result<(), Halt> {
    let (revision, time) = (version.place.revision.to_string(), time(when));
    let Some(entry) = &version.entry else {
        return lines.line(&row(&revision, &time, "-", "-", "-", "deleted"));
    };
    let earlier = before.and_then(|it| it.entry.as_ref()).map_or(0, |it| it.version);
    let missing = entry.version.saturating_sub(earlier).saturating_sub(1);
    let what = match (entry.version, changes.len()) {
        (1, _) => "created".to_owned(),
        (_, _) if missing > 0 => format!("modified; earlier versions missing: {missing}"),
        (_, 0) => "rewritten with the same content".to_owned(),
        _ => "modified".to_owned(),
    };
    let (number, size, lease) = (entry.version.to_string(), bytes(entry.bytes), lease(entry.lease));
    lines.line(&row(&revision, &time, &number, &size, &lease, &what))?;
    for found in changes.iter().take(FIELDS_MAX) {
        lines.line(&format!("{:>14}{}", "", change(found)))?;
    }
    match changes.len().saturating_sub(FIELDS_MAX) {
        0 => Ok(()),
        more => lines.line(&format!(
            "{:>14}and {more} more changed field(s); use -w json to see all of them",
            ""
        )),
    }
}

fn version_json(version: &Version, when: Option<When>, changes: &[FieldChange]) -> Value {
    let (at, is) = match when {
        Some(When::Seen(at)) => (Some(at), "seen"),
        Some(When::Reckoned(at)) => (Some(at), "reckoned"),
        Some(When::NotAfter(at)) => (Some(at), "notAfter"),
        None => (None, "unknown"),
    };
    let mut json = json!({
        "revision": version.place.revision.get(),
        "time": at.map(shown),
        "timeIs": is,
        "deleted": version.entry.is_none(),
    });
    if let Some(entry) = &version.entry {
        json["createRevision"] = entry.create_revision.into();
        json["version"] = entry.version.into();
        json["bytes"] = entry.bytes.into();
        json["lease"] = entry.lease.into();
        json["changes"] = changes.iter().map(change_json).collect();
    }
    json
}

fn fields(version: &Version, when: Option<When>) -> String {
    let mut text =
        format!("\"Revision\" : {}\n\"Time\" : \"{}\"\n", version.place.revision, time(when));
    text += &match &version.entry {
        None => "\"Deleted\" : true\n".to_owned(),
        Some(entry) => format!(
            "\"Version\" : {}\n\"Bytes\" : {}\n\"Lease\" : {}\n",
            entry.version, entry.bytes, entry.lease
        ),
    };
    text
}
