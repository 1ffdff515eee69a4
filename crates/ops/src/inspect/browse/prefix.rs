//! Decides which Kubernetes cluster a command means. Several can share one etcd, each under its own
//! key prefix.
//!
//! The first of these decides: `--etcd-prefix`, the keys that the user gave, the API server on this
//! host, and the only prefix in the data. Otherwise the command is refused.

use super::halt::ignore_early_stop;
use super::open::BrowseSource;
use crate::local_etcd::{self, Selector};
use crate::runtime::context::Context;
use crate::runtime::error::{Failure, FailureKind};
use crate::source::ArchivePoint;
use rekindle_browse::{KeyFilter, printable};
use rekindle_k8s::{Decoder, Prefixes, SYSTEM_NAMESPACE, is_routine, is_transient};
use std::collections::BTreeSet;

/// Maximum number of given keys whose own values are read to find their prefix.
const KEYS_READ_MAX: usize = 20;

/// What a command selects.
#[derive(Clone, Copy)]
pub(crate) enum Subject<'a> {
    /// Objects of any type.
    Objects,
    /// Objects of the types that the user named. If a setting decides, no other keys are read.
    Types,
    /// Keys or key prefixes, which must not belong to several clusters.
    Keys(&'a KeyFilter),
    /// Keys that are only displayed. They may belong to several clusters.
    Displayed(&'a BTreeSet<Vec<u8>>),
    /// The incident at a time that Rekindle has printed. The function returns the keys that were deleted then.
    Incident(&'a dyn Fn() -> Result<BTreeSet<Vec<u8>>, Failure>),
}

/// The cluster that a command means.
pub(super) struct Choice {
    /// The decoder, still without encryption keys.
    pub decoder: Decoder,
    /// Whether a suggested command needs `--etcd-prefix` to select the same cluster.
    pub needs_flag: bool,
}

/// A source, and the settings that can name a prefix.
pub(super) struct PrefixSearch<'a> {
    pub context: &'a Context,
    pub source: &'a BrowseSource,
    /// The value of `--etcd-prefix`.
    pub flag: Option<&'a str>,
    /// The flags that name the local etcd.
    pub selector: Selector<'a>,
}

impl PrefixSearch<'_> {
    pub(super) fn choose(&self, subject: Subject<'_>) -> Result<Choice, Failure> {
        // An API server adds the first slash too.
        let flag = self.flag.map(|flag| Decoder::new(&format!("/{}", flag.trim_matches('/'))));
        if let Subject::Types = subject
            && let Some(decoder) = flag.clone().or_else(|| self.own_cluster())
        {
            return Ok(Choice { decoder, needs_flag: false });
        }
        let found = match subject {
            Subject::Keys(KeyFilter::Keys(keys)) | Subject::Displayed(keys) => {
                around(self.source, keys)?
            }
            Subject::Keys(_) => match self.source.archived().filter(|it| !it.base.is_kubernetes) {
                Some(point) => find_after_base(point)?,
                None => find_all(self.source)?,
            },
            _ => find_all(self.source)?,
        };
        let all = found.all();
        let choice = |prefix: &str, needs_flag| Choice {
            decoder: Decoder::new(prefix).beside(all.iter().filter(|other| *other != prefix)),
            needs_flag,
        };
        let meant = meant_by(subject, &found)?;
        if let Some(flag) = flag {
            if let Subject::Keys(keys) = subject {
                ensure_inside(keys, flag.prefix(), &found)?;
            }
            return Ok(choice(flag.prefix(), false));
        }
        let Some(first) = all.first() else {
            return Ok(Choice { decoder: Decoder::default(), needs_flag: false });
        };
        match (subject, &Vec::from_iter(meant)[..]) {
            // Only the surroundings of these keys were read, so there may be other clusters.
            (Subject::Keys(KeyFilter::Keys(_)) | Subject::Displayed(_), [only]) => {
                Ok(choice(only, true))
            }
            (_, [only]) => Ok(choice(only, all.len() > 1)),
            (Subject::Displayed(_), _) => {
                Ok(Choice { decoder: Decoder::default().beside(all), needs_flag: false })
            }
            // The keys are those of another application, so any cluster will do.
            (_, []) => Ok(choice(first, all.len() > 1)),
            (Subject::Objects | Subject::Types, several) => {
                let own = self.host_prefix().filter(|own| all.contains(own));
                let own = own.ok_or_else(|| refusal(several))?;
                self.context.info(format!(
                    "note: this etcd has several Kubernetes clusters. Using {}, the key prefix of \
                     this host's API server",
                    display(&own)
                ));
                Ok(choice(&own, false))
            }
            (_, several) => Err(refusal(several)),
        }
    }

    fn host_prefix(&self) -> Option<String> {
        let prefix = local_etcd::api_server_prefix(self.context, self.selector)?;
        Some(prefix.trim_end_matches('/').to_owned())
    }

    /// The cluster of this host's API server, if the source is a configured archive that has it.
    fn own_cluster(&self) -> Option<Decoder> {
        self.context.archive(self.source.archived()?.archive.store())?;
        let prefix = self.host_prefix()?;
        let system = BTreeSet::from([[&prefix, SYSTEM_NAMESPACE].concat().into_bytes()]);
        around(self.source, &system).ok()?.all().contains(&prefix).then(|| Decoder::new(&prefix))
    }
}

/// The prefixes that `subject` can refer to.
fn meant_by<'a>(
    subject: Subject<'_>,
    found: &'a Prefixes,
) -> Result<BTreeSet<&'a String>, Failure> {
    Ok(match subject {
        Subject::Keys(KeyFilter::Keys(keys)) | Subject::Displayed(keys) => {
            keys.iter().filter_map(|key| found.owner(key)).collect()
        }
        Subject::Keys(KeyFilter::Prefixes(starts)) => {
            let is_covered = |prefix: &&String| {
                starts.iter().any(|start| format!("{prefix}/").as_bytes().starts_with(start))
            };
            let owners = starts.iter().filter_map(|start| range_owner(start, found));
            found.all().iter().filter(is_covered).chain(owners).collect()
        }
        Subject::Incident(deleted) if found.all().len() > 1 => {
            let owner = |key: &Vec<u8>| {
                let prefix = found.owner(key)?;
                let name = Decoder::new(prefix).key(key)?;
                (!is_routine(&name) && !is_transient(&name)).then_some(prefix)
            };
            deleted()?.iter().filter_map(owner).collect()
        }
        _ => found.all().iter().collect(),
    })
}

/// The cluster that has the keys which begin with `start`, apart from the clusters inside that range.
fn range_owner<'a>(start: &[u8], found: &'a Prefixes) -> Option<&'a String> {
    found.all().iter().find(|prefix| prefix.as_bytes() == start).or_else(|| found.owner(start))
}

/// Checks that no given key belongs to another cluster than the one that `--etcd-prefix` names.
fn ensure_inside(keys: &KeyFilter, prefix: &str, found: &Prefixes) -> Result<(), Failure> {
    let own = format!("{prefix}/");
    let is_other = |other: &&String| *other != prefix;
    let other = match keys {
        KeyFilter::Keys(keys) => keys.iter().filter_map(|key| found.owner(key)).find(is_other),
        KeyFilter::Prefixes(starts) => {
            let outside = starts.iter().filter(|start| !own.as_bytes().starts_with(start));
            outside.filter_map(|start| range_owner(start, found)).find(is_other)
        }
    };
    let Some(other) = other else { return Ok(()) };
    Err(Failure::usage(format!(
        "--etcd-prefix is {}, but a given key belongs to the Kubernetes cluster under {}",
        display(prefix),
        display(other)
    ))
    .remedy("run one command for the keys of each cluster"))
}

/// Refuses if `sources` have several clusters between them.
pub(crate) fn ensure_single(sources: &[&BrowseSource]) -> Result<(), Failure> {
    let mut all = BTreeSet::new();
    for source in sources {
        all.extend(find_all(source)?.all().iter().cloned());
    }
    if all.len() > 1 { Err(refusal(&Vec::from_iter(&all))) } else { Ok(()) }
}

fn refusal(prefixes: &[&String]) -> Failure {
    let shown = Vec::from_iter(prefixes.iter().map(|prefix| display(prefix)));
    let failure = Failure::refused(format!(
        "this etcd has several Kubernetes clusters, under these key prefixes: {}",
        shown.join(", ")
    ));
    let flags = String::from_iter(shown.iter().map(|it| format!("\n  --etcd-prefix {it}")));
    let failure = failure
        .remedy(format!("add the key prefix of the API server that you mean. Choose one:{flags}"));
    shown.iter().fold(failure, |failure, prefix| {
        failure.or_again_with(["--etcd-prefix", prefix], "select the cluster with this key prefix")
    })
}

/// A prefix as messages show it, and as `--etcd-prefix` accepts it.
pub(crate) fn display(prefix: &str) -> String {
    if prefix.is_empty() { "/".to_owned() } else { printable(prefix.as_bytes()) }
}

/// The prefixes of all clusters in `source`.
fn find_all(source: &BrowseSource) -> Result<Prefixes, Failure> {
    let mut found = Prefixes::default();
    if let BrowseSource::Live(live) = source {
        if_permitted(live.skim(|page| {
            page.iter().for_each(|(key, value)| found.add(key, value));
            found.resource_start(page.last()?.0)
        }))?;
    }
    // Parsing every key would take longer than reading it.
    let mut known: Vec<String> = Vec::new();
    ignore_early_stop(source.for_each_version(&mut |_, kv| {
        match known.iter().position(|start| kv.key.starts_with(start.as_bytes())) {
            Some(index) => known.swap(index / 2, index),
            None => {
                found.add(kv.key, kv.value);
                known.extend(
                    found.resource_start(kv.key).filter(|it| kv.key.starts_with(it.as_bytes())),
                );
            }
        }
        Ok(())
    }))?;
    Ok(found)
}

/// The prefixes of the clusters that have written since the base backup of `point`.
fn find_after_base(point: &ArchivePoint) -> Result<Prefixes, Failure> {
    let mut found = Prefixes::default();
    if point.tail.is_some() {
        let timelines = [(point.entry.timeline(), point.revision())];
        let from = point.entry.header.facts.last;
        point.archive.scan_versions(
            &timelines,
            from,
            |_| true,
            |_, kv, _| found.add(kv.key, kv.value),
        )?;
    }
    Ok(found)
}

/// The prefixes that `keys` can belong to. In an archive, this reads only a few blocks.
fn around(source: &BrowseSource, keys: &BTreeSet<Vec<u8>>) -> Result<Prefixes, Failure> {
    let possible = BTreeSet::from_iter(keys.iter().flat_map(|key| Prefixes::possible(key)));
    let systems = possible.iter().map(|prefix| [prefix, SYSTEM_NAMESPACE].concat().into_bytes());
    let objects = keys.iter().filter(|key| Prefixes::possible(key).next().is_some());
    let wanted = KeyFilter::Keys(systems.chain(objects.take(KEYS_READ_MAX).cloned()).collect());
    let mut found = Prefixes::default();
    if !possible.is_empty() {
        if_permitted(ignore_early_stop(source.for_each(&wanted, &mut |_, kv| {
            if wanted.matches(kv.key) {
                found.add(kv.key, kv.value);
            }
            Ok(())
        })))?;
    }
    Ok(found)
}

/// An etcd user may have rights on only some keys. The other clusters are then out of its reach.
fn if_permitted(read: Result<(), Failure>) -> Result<(), Failure> {
    read.or_else(|it| if it.kind == FailureKind::EtcdDenied { Ok(()) } else { Err(it) })
}
