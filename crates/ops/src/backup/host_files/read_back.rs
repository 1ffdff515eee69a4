//! Reads from an archive what the check of the host files needs.
//!
//! Looking up keys in the data takes many requests, so the last result is used for as long as the
//! running cluster has the same versions of those keys.

use super::check::{ClusterFacts, Contents, SavedHost, is_node_key, judge, keys_to_read};
use super::needs::MemberIdentity;
use crate::access::agent::AgentWriter;
use crate::access::cluster;
use crate::access::discovery::{IDENTIFY_TIMEOUT, cached_members};
use crate::access::key_files::unlock;
use crate::runtime::calls::CallRunner;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::options::ReadKeyOptions;
use crate::runtime::text::count;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::Timestamp;
use rekindle_archive::{Archive, Error, ListedObject, Location, read_base};
use rekindle_client::{Client, Keys, MemberList, Range};
use rekindle_etcd::{Backend, KeyValue};
use rekindle_os::advice;
use rekindle_os::advice::Advice;
use rekindle_os::command::ShellCommand;
use rekindle_os::fs::{Durability, read_small, write_atomic};
use rekindle_protocol::exit::Code;
use rekindle_protocol::host_files::{Gap, HostFilesCheck};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for each question to the running cluster. The check also works without an answer.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(3);
/// Time after which a save reads unchanged files in object storage again. It is the fourth run on
/// the default schedule.
const REREAD_INTERVAL: Duration = Duration::from_secs(55 * 60);
/// Extensions of the files in the spool that keep the data and the result of the last check.
const DATA_CACHE: &str = "files-data";
const CHECK_CACHE: &str = "files-check";

/// Checks the host files in one of the archives of the context's cluster. The files of the host
/// named `also` are checked even if the cluster does not depend on that host.
///
/// # Errors
/// The archive cannot be listed or read.
pub fn check_archive(
    context: &Context,
    archive: &Archive,
    keys: &ReadKeyOptions,
    also: Option<&str>,
) -> Result<HostFilesCheck, Failure> {
    let reader = Reader::new(context, archive);
    reader.check(keys, &archive.newest_host_files()?, also).map(|(check, _)| check)
}

/// What to do about a gap in the archive at `location`.
pub fn gap_advice(context: &Context, location: &str, gap: &Gap) -> Advice {
    advice!(gap.advice_before_command(), forced_save(context, location))
}

/// The command that saves this host's files in any case, with the agent's settings.
pub(super) fn forced_save(context: &Context, location: &str) -> Advice {
    let save = ShellCommand::rekindle("save-files").location(location).arg("--force");
    let save = match AgentWriter::find(context, location).first() {
        Some(writer) => writer.add_flags(save),
        None => save,
    };
    save.purpose("save the host's files").into()
}

/// The result of a check, with a line for each part that was not done.
pub(crate) fn summary(check: &HostFilesCheck) -> String {
    let verdict = match (check.gaps.len(), &check.unread) {
        (0, Some(why)) => return format!("the saved files were not checked: {why}"),
        (0, None) if check.objects.is_empty() => "no host has saved files".to_owned(),
        (0, None) => {
            format!(
                "no problem found in the newest files of {}",
                count(check.objects.len(), "host")
            )
        }
        (gaps, _) => format!(
            "found {} with the backups of certificates and configuration files",
            count(gaps, "problem")
        ),
    };
    let parts = check.unread.iter().chain(&check.not_checked);
    parts.fold(verdict, |text, why| format!("{text}\nnot checked: {why}"))
}

/// The values of some keys in an archive's newest restore point, and its members.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct StoredData {
    /// Each member's name and peer URLs.
    members: Vec<(String, Vec<String>)>,
    /// The [`version_of`] each key that was looked up. 0 if it does not exist.
    versions: BTreeMap<String, i64>,
    /// The values of the keys that exist, in Base64.
    values: BTreeMap<String, String>,
}

/// The revision that changes if the check must read a key again.
fn version_of(key: &str, create_revision: i64, mod_revision: i64) -> i64 {
    if is_node_key(key) { create_revision } else { mod_revision }
}

/// An archive, and the cluster that is configured for it, if any.
pub(super) struct Reader<'a> {
    context: &'a Context,
    archive: &'a Archive,
    /// The connection, if the cluster has answered.
    connection: Option<(CallRunner, Client)>,
    /// The cluster's members, as it lists them or as the agent last saw them. A base backup can be
    /// a day old, and would still have a member that was removed.
    pub list: Option<MemberList>,
    /// The started members of `list`.
    pub members: Option<Vec<MemberIdentity>>,
}

impl<'a> Reader<'a> {
    pub(super) fn new(context: &'a Context, archive: &'a Archive) -> Self {
        let settings = context.cluster().filter(|_| context.archive(archive.store()).is_some());
        let client = settings.and_then(|settings| Some(cluster::check(context, settings).ok()?.0));
        let (mut connection, mut list) = (None, None);
        if let Some((calls, given)) = CallRunner::new(Arc::default()).ok().zip(client) {
            let remembered = cached_members(context).remembered_list(&given);
            let answer = ask_members(&calls, &given, remembered.as_ref());
            let (client, listed) = answer.unzip();
            connection = client.map(|client| (calls, client));
            list = listed.filter(|list| !list.is_from_proxy()).or(remembered);
        }
        let members = list.clone().map(|MemberList { members, .. }| {
            started(members.into_iter().map(|member| (member.name, member.peer_urls)))
        });
        Self { context, archive, connection, list, members: members.filter(|it| !it.is_empty()) }
    }

    /// Whether the cluster has answered, so that its members are not only remembered.
    pub(super) fn has_answer(&self) -> bool {
        self.connection.is_some()
    }

    /// Checks the `newest` files of each host. Also returns the data, if it was read again.
    fn check(
        &self,
        keys: &ReadKeyOptions,
        newest: &BTreeMap<String, ListedObject>,
        also: Option<&str>,
    ) -> Result<(HostFilesCheck, Option<StoredData>), Failure> {
        let mut check = HostFilesCheck {
            archive: self.archive.store().location().to_owned(),
            checked_at: Timestamp::now(),
            objects: newest.values().map(|object| object.name.clone()).collect(),
            ..HostFilesCheck::default()
        };
        let unlocked = match unlock(self.context, self.archive.clone(), keys) {
            Err(failure) if failure.code == Code::Transient => return Err(failure),
            unlocked => unlocked.map_err(|failure| failure.message),
        };
        let mut listed: Vec<_> = newest.iter().collect();
        // The last part of an object's name starts with its time.
        listed.sort_by_key(|(_, object)| object.name.rsplit('/').next());
        let mut hosts = Vec::new();
        for (name, object) in listed {
            let read = match &unlocked {
                Ok(archive) => read_host(archive, object)?,
                Err(why) => Err(why.clone()),
            };
            let contents = read.unwrap_or_else(|why| {
                check.unread = Some(why);
                Contents::Locked
            });
            hosts.push(SavedHost { name: name.clone(), contents });
        }
        let wanted = keys_to_read(&hosts);
        let readable = unlocked.as_ref().ok().filter(|_| check.unread.is_none());
        let cached = readable.and_then(|_| self.cached_data(&wanted));
        let fresh = readable.filter(|_| cached.is_none()).and_then(|archive| {
            read_data(archive, &wanted).unwrap_or_else(|failure| {
                check.not_checked.push(format!("etcd's data: {}", failure.message));
                None
            })
        });
        let judgement = judge(&hosts, &self.facts(cached.as_ref().or(fresh.as_ref())), also);
        check.gaps = judgement.gaps;
        check.external_authorities = judgement.external_authorities;
        check.not_checked.extend(judgement.not_checked);
        Ok((check, fresh))
    }

    fn facts(&self, data: Option<&StoredData>) -> ClusterFacts {
        let archived = || data.map(|data| started(data.members.iter().cloned()));
        let decode =
            |(key, value): (&String, &String)| Some((key.clone(), STANDARD.decode(value).ok()?));
        ClusterFacts {
            members: self.members.clone().or_else(archived).unwrap_or_default(),
            values: data.map(|data| data.values.iter().filter_map(decode).collect()),
            time: crate::runtime::time::now(),
        }
    }

    fn cache_path(&self, extension: &str) -> Option<PathBuf> {
        self.context.archive(self.archive.store())?;
        Some(self.context.spool_dir()?.join(format!("{}.{extension}", self.archive.id())))
    }

    fn read_cache<T: DeserializeOwned>(&self, extension: &str) -> Option<T> {
        serde_json::from_slice(&read_small(self.cache_path(extension)?).ok()?).ok()
    }

    /// The data that an earlier check read, if it still applies.
    fn cached_data(&self, wanted: &BTreeSet<String>) -> Option<StoredData> {
        let data: StoredData = self.read_cache(DATA_CACHE)?;
        (data.versions.keys().eq(wanted) && self.is_unchanged(&data)).then_some(data)
    }

    /// Whether the members are known without `data`, and the cluster shows no change of its keys.
    fn is_unchanged(&self, data: &StoredData) -> bool {
        let keys = data.versions.keys().cloned().collect();
        self.members.is_some() && self.live_versions(&keys).is_none_or(|live| live == data.versions)
    }

    fn live_versions(&self, keys: &BTreeSet<String>) -> Option<BTreeMap<String, i64>> {
        let (calls, client) = self.connection.as_ref()?;
        ask(calls, async {
            let mut versions = BTreeMap::new();
            for key in keys {
                let range = Range::new(Keys::one(key.clone())).keys_only().serializable();
                let found = client.range(range).await?.kvs.pop();
                let version = found.map(|kv| version_of(key, kv.create_revision, kv.mod_revision));
                versions.insert(key.clone(), version.unwrap_or_default());
            }
            Ok(versions)
        })
    }

    /// Checks the `newest` files after a save, and stores the result for the agent.
    pub(super) fn check_after_save(
        &self,
        newest: &BTreeMap<String, ListedObject>,
    ) -> Result<HostFilesCheck, Failure> {
        let check = match self.recent_check(newest) {
            Some(check) => check,
            None => {
                let (check, data) = self.check(&ReadKeyOptions::default(), newest, None)?;
                if let Some((path, data)) = self.cache_path(DATA_CACHE).zip(data) {
                    self.write(path, &data);
                }
                if let Some(path) = self.cache_path(CHECK_CACHE) {
                    self.write(path, &(&self.members, &check));
                }
                check
            }
        };
        let settings = self.context.archive(self.archive.store());
        if let Some((settings, state)) = settings.zip(self.context.state_dir()) {
            self.write(HostFilesCheck::path(&state, &settings.name), &check);
        }
        Ok(check)
    }

    /// The last check of an archive in object storage, if it is recent, and if the objects, the
    /// members and the data are still the same. It keeps its time.
    fn recent_check(&self, newest: &BTreeMap<String, ListedObject>) -> Option<HostFilesCheck> {
        let location = Location::parse(self.archive.store().location());
        let (members, check): (Option<Vec<MemberIdentity>>, HostFilesCheck) = self
            .read_cache(CHECK_CACHE)
            .filter(|_| matches!(location, Ok(Location::Bucket { .. })))?;
        let age = Duration::try_from(Timestamp::now().duration_since(check.checked_at)).ok()?;
        let data: StoredData = self.read_cache(DATA_CACHE)?;
        let is_current = age < REREAD_INTERVAL
            && check.unread.is_none()
            && members == self.members
            && check.objects.iter().eq(newest.values().map(|object| &object.name))
            && self.is_unchanged(&data);
        is_current.then_some(check)
    }

    fn write(&self, path: PathBuf, value: &impl Serialize) {
        let bytes = serde_json::to_vec(value).unwrap_or_default();
        if let Err(error) = write_atomic(&path, bytes, 0o600, Durability::Cached) {
            self.context.warn(format!("cannot write {}: {error}", path.display()));
        }
    }
}

/// The cluster's answer, if it gives one in time.
fn ask<T>(
    calls: &CallRunner,
    question: impl Future<Output = Result<T, rekindle_client::Error>>,
) -> Option<T> {
    let answer = async { Ok::<_, Failure>(tokio::time::timeout(CLUSTER_TIMEOUT, question).await) };
    calls.wait(answer).ok()?.ok()?.ok()
}

/// The member list, and the client that has received it. If the `given` endpoints do not answer,
/// the `remembered` members are asked.
fn ask_members(
    calls: &CallRunner,
    given: &Client,
    remembered: Option<&MemberList>,
) -> Option<(Client, MemberList)> {
    if let Some(list) = ask(calls, given.known_members()) {
        return Some((given.disconnected(), list));
    }
    let remembered = remembered?;
    let all = ask(calls, async { Ok(given.discover(remembered, IDENTIFY_TIMEOUT).await) })?;
    let others = all.only(|endpoint| given.given().all(|it| it.endpoint() != endpoint)).ok()?;
    let list = ask(calls, others.known_members())?;
    Some((others, list))
}

/// The members that have started, by name. A member that was only added has no name, and no host yet.
fn started(members: impl Iterator<Item = (String, Vec<String>)>) -> Vec<MemberIdentity> {
    let named = members.filter(|(name, _)| !name.is_empty());
    let mut members: Vec<_> =
        named.map(|(name, peer_urls)| MemberIdentity { name, peer_urls }).collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    members
}

/// Reads a host's files. The inner error is the reason why this host may not read them.
fn read_host(
    archive: &Archive,
    object: &ListedObject,
) -> Result<Result<Contents, String>, Failure> {
    match archive.read_listed_host_files(object) {
        Ok(files) => Ok(Ok(files.map_or(Contents::Corrupt, Contents::from))),
        Err(Error::Store(error)) if !error.is_read_refused() => Err(error.into()),
        Err(error) => Ok(Err(error.to_string())),
    }
}

/// Looks up `keys` in the newest base backup and the change log after it. `None` without a backup.
fn read_data(archive: &Archive, keys: &BTreeSet<String>) -> Result<Option<StoredData>, Failure> {
    let archive = archive.with_cached_listing()?;
    let Some(entry) = archive.list()?.bases.pop() else { return Ok(None) };
    let base = read_base(&archive, &entry)?;
    let members = Backend::open(base.frame.as_slice())?.facts()?.members;
    let log = archive.log_after(&entry)?;
    let wanted = keys.iter().map(|key| key.as_bytes().to_vec()).collect();
    let found = if log.last() > entry.revision() {
        let (base, tail) = log.plan_restore(base, log.last())?;
        archive.find_keys(&entry, &base, Some(&tail), &wanted)?
    } else {
        archive.find_keys(&entry, &base, None, &wanted)?
    };
    let mut data = StoredData {
        members: members.into_iter().map(|member| (member.name, member.peer_urls)).collect(),
        versions: keys.iter().map(|key| (key.clone(), 0)).collect(),
        values: BTreeMap::new(),
    };
    for kv in found.iter().filter_map(|record| KeyValue::parse(&record.value).ok()) {
        let key = String::from_utf8_lossy(kv.key).into_owned();
        let value = if is_node_key(&key) { &[] } else { kv.value };
        data.versions.insert(key.clone(), version_of(&key, kv.create_revision, kv.mod_revision));
        data.values.insert(key, STANDARD.encode(value));
    }
    Ok(Some(data))
}
