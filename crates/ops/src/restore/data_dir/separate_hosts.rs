//! Checks for a cluster that is restored host by host: every host must arrive at the same
//! members and the same restore point.

use super::options::RestoreOptions;
use super::rosters::{distinct_voters, rosters};
use super::target::{RestoreSettings, TargetDirectories};
use crate::local_etcd::LocalEtcd;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::text;
use crate::source::point::parse_selector;
use crate::source::{Source, SourceKind};
use rekindle_archive::format::header::Moment;
use rekindle_etcd::{InitialCluster, Member, Url};
use rekindle_os::command::quote_for_display;

/// Prefix of the placeholder name for a member whose name is missing from a backup (etcd 3.5.1 to
/// 3.5.19). etcd replaces the placeholder with its own `--name` at its first start.
const PLACEHOLDER_PREFIX: &str = "unnamed-";

pub(super) fn is_placeholder(name: &str) -> bool {
    name.starts_with(PLACEHOLDER_PREFIX)
}

fn name_or_placeholder(id: u64, name: &str) -> String {
    if name.is_empty() { format!("{PLACEHOLDER_PREFIX}{id:x}") } else { name.to_owned() }
}

/// Whether the cluster has other members, which are restored on their own hosts.
fn is_one_of_several(settings: &RestoreSettings) -> bool {
    matches!(settings.directories, TargetDirectories::One { .. })
        && settings.initial_cluster.iter().count() > 1
}

/// Names the point for all hosts as soon as an upload has moved it, because the restore may still fail.
pub(super) fn announce_moved_point(context: &Context, source: &Source, settings: &RestoreSettings) {
    if let SourceKind::Base(point) = &source.kind
        && source.is_moved_by_journal
        && is_one_of_several(settings)
    {
        context.info(format!(
            "the upload has moved the restore point. Restore every host from {}, also the hosts \
             that are restored already",
            quote_for_display(&point.timeline_argument())
        ));
    }
}

/// Refuses a restore that the other hosts would not repeat identically.
pub(super) fn check(
    options: &RestoreOptions,
    source: &Source,
    settings: &RestoreSettings,
    local: Option<&LocalEtcd>,
) -> Result<(), Failure> {
    if let Some(local) = local
        && options.target.initial_cluster.is_none()
    {
        ensure_lists_all_members(source, &settings.initial_cluster, local)?;
    }
    match (&source.kind, relative_time(options)) {
        (SourceKind::Base(base), Some(age)) if is_one_of_several(settings) => {
            let revision = base.revision();
            let message = format!(
                "the relative time {age} can select a different restore point on each host (here, revision {revision}). All members must be restored to the same revision"
            );
            let mut remedy = format!(
                "on every host, remove the relative time ({age}) from the command, and add \
                     --to-revision {revision}"
            );
            if !source.is_temporary() {
                remedy += &format!(" --timeline {}", base.entry.header.facts.timeline);
            }
            Err(Failure::refused(message).remedy(remedy))
        }
        _ => Ok(()),
    }
}

/// Refuses a local etcd whose member list differs from the backup's. kubeadm lists only the members
/// that existed when the node joined, and only the node itself after an upgrade. A list that
/// shares no peer URL with the backup describes a new cluster, so only its size is compared.
fn ensure_lists_all_members(
    source: &Source,
    listed: &InitialCluster,
    local: &LocalEtcd,
) -> Result<(), Failure> {
    let rosters = rosters(source)?;
    let candidates = rosters
        .iter()
        .flat_map(|(_, roster)| std::iter::once(&roster.members).chain(&roster.alternatives));
    let voters = candidates.map(|members| distinct_voters(members)).max_by_key(Vec::len);
    let count = listed.iter().count();
    let Some(voters) = voters else { return Ok(()) };
    let urls: Vec<_> = listed.iter().flat_map(|(_, urls)| urls).map(Url::as_str).collect();
    let is_listed = |peer_urls: &[String]| peer_urls.iter().any(|url| urls.contains(&url.as_str()));
    let shared = voters.iter().filter(|voter| is_listed(&voter.peer_urls)).count();
    if (shared == 0 && voters.len() <= count) || (shared == voters.len() && shared == count) {
        return Ok(());
    }
    let mut members = Vec::new();
    for voter in &voters {
        let name = name_or_placeholder(voter.id.0, &voter.name);
        members.extend(voter.peer_urls.iter().map(|url| format!("{name}={url}")));
    }
    members.sort();
    let mut failure = Failure::refused(format!(
        "the hosts would restore different clusters: {} lists {shared} of the backup's {}{}",
        local.member_list_source(),
        text::count(voters.len(), "voting member"),
        if count > shared {
            format!(" and {} that the backup does not have", text::count(count - shared, "member"))
        } else {
            String::new()
        }
    ));
    if voters.iter().any(|voter| voter.peer_urls.is_empty()) {
        failure = failure.append(
            "the backup does not record the peer URL of every member: add the missing \
                  members to --initial-cluster",
        );
    }
    Err(failure.remedy(format!(
        "run this command on every host with --initial-cluster={} added. For a different set of \
         members, list those in the flag instead",
        quote_for_display(&members.join(","))
    )))
}

/// The text of the restore point, if its meaning depends on when the command runs.
fn relative_time(options: &RestoreOptions) -> Option<&str> {
    let source = options.source.as_deref().filter(|path| !path.exists());
    let suffix = source.and_then(|path| path.to_str()?.rsplit_once('@')).map(|(_, point)| point);
    let today = crate::runtime::time::now().0;
    let on_day = |text: &str, day: i64| parse_selector(text, Moment(today + day * 86_400_000)).ok();
    let is_relative = |text: &&str| on_day(text, 0) != on_day(text, 2);
    options.point.moment.to_time.as_deref().into_iter().chain(suffix).find(is_relative)
}

/// The members as they go into the default cluster token. A member whose name the backup lacks gets
/// its placeholder, so that hosts agree on the cluster ID whether they were given the placeholder
/// or the real name.
pub(super) fn members_for_token(
    cluster: &InitialCluster,
    backup_members: &[Member],
) -> InitialCluster {
    let mut parts = Vec::new();
    for (name, urls) in cluster.iter() {
        let is_unnamed_match = |old: &&Member| {
            (old.name.is_empty() || is_placeholder(&old.name))
                && urls.iter().any(|url| old.peer_urls.iter().any(|old| old == url.as_str()))
        };
        let old = backup_members.iter().find(is_unnamed_match);
        let name = old.map_or(name.to_owned(), |old| name_or_placeholder(old.id.0, &old.name));
        parts.extend(urls.iter().map(|url| format!("{name}={url}")));
    }
    InitialCluster::parse(&parts.join(",")).unwrap_or_else(|_| cluster.clone())
}
