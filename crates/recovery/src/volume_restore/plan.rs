//! Resolves the restore point, and describes what a restore would replace.

use super::advice::warning_for_resource;
use super::login::ensure_can_verify;
use super::{USER_REMEDY, client_at, restore_options};
use crate::acceptance::is_denied;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use rekindle_archive::points::MemberEvidence;
use rekindle_client::Member;
use rekindle_etcd::{Boots, Revision, Version};
use rekindle_ops::access::snapshots::newest_snapshot;
use rekindle_ops::restore::data_dir::{Preview, preview};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::text::count;
use rekindle_ops::source::point::absolute_point;
use rekindle_protocol::restore_job::{Backup, ClusterState, EmptyStart, Outcome, Request};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// How long a member has to answer. Without quorum, it never answers a linearizable read.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// What one member revealed.
#[derive(Clone, Debug, Default)]
struct Answer {
    /// The index of the member in the request.
    index: usize,
    cluster: u64,
    revision: Option<i64>,
    /// Whether it served a linearizable read.
    is_serving: bool,
    /// An error that says nothing about quorum, such as a failed TLS handshake.
    rejection: Option<String>,
    /// The error with which it rejected the credentials.
    denial: Option<String>,
}

pub(super) fn plan(context: &Context, request: &Request) -> Result<Outcome, Failure> {
    let answers = ask_members(context, request)?;
    let live_revision = answers.iter().filter_map(|answer| answer.revision).max();
    let evidence =
        |answer: &Answer| Some(MemberEvidence::of_status(answer.cluster, answer.revision?));
    let context = &context.with_evidence(answers.iter().filter_map(evidence));
    let (found, source_warnings) = context.collect_warnings(|context| {
        let (source, bump) = match (&request.backup, &*request.point) {
            (Some(backup), _) => (backup.source.clone(), Some(backup.bump_revision)),
            (None, "" | "latest") => (latest_source(context, request)?, request.bump_revision),
            (None, _) => (point_source(request)?, request.bump_revision),
        };
        let mut options = restore_options(request, &source, bump);
        options.revisions.highest_revision = live_revision;
        preview(context, &options)
    });
    let found = found?;
    found.omissions.ensure_accepted(request.accepts_loss).map_err(|failure| {
        failure.remedy(
            "create a new EtcdRestore with an exact spec.point, or with spec.overrides.acceptLoss to \
             continue without this data",
        )
    })?;
    ensure_can_verify(context, request, &found)?;
    let time = found.time.and_then(|time| Timestamp::from_millisecond(time.0).ok());
    let resolved = Backup {
        source: found.source.clone(),
        revision: found.facts.revision().get(),
        time: time.map(|time| time.to_string()),
        bump_revision: found.bump,
    };
    let backup = request.backup.clone().unwrap_or_else(|| resolved.clone());
    if backup.revision != resolved.revision {
        return Err(changed_backup_error(&backup));
    }
    context.info(format!("{} has revision {}", backup.source, backup.revision));
    let cluster = ClusterState {
        has_quorum: has_quorum(&answers),
        responding: answers.iter().filter(|it| it.revision.is_some()).map(|it| it.index).collect(),
        latest_revision: live_revision.or(found.archive_revision.map(Revision::get)),
    };
    // A foreseeable rollback comes first, also because a long outcome loses its last warnings.
    let mut warnings = access_warnings(&answers);
    let has_user = context.cluster().is_some_and(|cluster| cluster.user.is_some());
    warnings.extend(certificate_warning(found.facts.auth.enabled, has_user));
    warnings.extend(loss_warnings(&found, live_revision));
    warnings.extend(version_warning(request, &found));
    warnings.extend(empty_start_warning(request));
    if request.resets_root_password && !found.facts.auth.enabled {
        warnings.push(
            "authentication is disabled in the backup, and will stay disabled after the restore"
                .to_owned(),
        );
    }
    warnings.extend(source_warnings.into_iter().map(warning_for_resource));
    warnings.extend(client_warnings(&found, cluster.latest_revision));
    Ok(Outcome::Planned { backup, cluster, warnings })
}

/// `ARCHIVE@POINT`, with a point that is the same whenever and wherever a Job plans it.
fn point_source(request: &Request) -> Result<String, Failure> {
    let created = request.created_s.and_then(|second| Timestamp::from_second(second).ok());
    let created = created.unwrap_or_else(Timestamp::now).to_zoned(TimeZone::UTC);
    Ok(format!("{}@{}", request.location, absolute_point(&request.point, &created)?))
}

/// The request's location, or the cluster's newest snapshot if its snapshot job writes into that
/// folder. The folder may also hold the snapshots of other clusters.
fn latest_source(context: &Context, request: &Request) -> Result<String, Failure> {
    let jobs = context.cluster().into_iter().flat_map(|cluster| &cluster.snapshots);
    let is_inside =
        |to: &&String| to.rsplit_once('/').is_some_and(|(folder, _)| folder == request.location);
    let Some(pattern) = jobs.flat_map(|job| &job.to).find(is_inside) else {
        return Ok(request.location.clone());
    };
    newest_snapshot(context, pattern)?.ok_or_else(|| {
        Failure::refused(format!("no snapshot found that matches {pattern}")).remedy(
            "create a new EtcdRestore with a file in spec.source.snapshot, or with another \
             spec.source.storage",
        )
    })
}

/// The error for a snapshot that was overwritten after the plan was made.
pub(super) fn changed_backup_error(backup: &Backup) -> Failure {
    Failure::refused(format!(
        "the backup has changed: {} no longer has revision {}",
        backup.source, backup.revision
    ))
    .remedy("create a new EtcdRestore")
}

/// Queries all members that have an address, in parallel.
fn ask_members(context: &Context, request: &Request) -> Result<Vec<Answer>, Failure> {
    let mut members = Vec::new();
    for (index, member) in request.members.iter().enumerate() {
        let Some(url) = &member.client_url else { continue };
        members.extend(client_at(context, url)?.members().first().map(|it| (index, it.clone())));
    }
    context.calls()?.wait(async {
        let asked: JoinSet<_> = members.into_iter().map(ask).collect();
        Ok::<_, Failure>(asked.join_all().await)
    })
}

async fn ask((index, member): (usize, Member)) -> Answer {
    let (status, read, hash) = tokio::join!(
        timeout(QUERY_TIMEOUT, member.status()),
        timeout(QUERY_TIMEOUT, member.read_as_of_now()),
        // Verification needs HashKV, and so the root role. For a future revision, etcd checks the
        // role but reads no data.
        timeout(QUERY_TIMEOUT, member.hash_kv(i64::MAX))
    );
    let status = status.ok();
    let header = status.iter().flatten().next().map(|status| &status.header);
    let cluster = header.map_or(0, |header| header.cluster_id);
    let revision = header.map(|header| header.revision);
    let errors = [status.and_then(Result::err), hash.ok().and_then(Result::err)];
    let denial = errors.into_iter().flatten().find(is_denied);
    let is_serving = matches!(read, Ok(Ok(())));
    let rejection = read.ok().and_then(Result::err).filter(|error| !error.is_transient());
    Answer {
        index,
        cluster,
        revision,
        is_serving,
        rejection: rejection.map(|error| error.to_string()),
        denial: denial.map(|error| error.to_string()),
    }
}

fn has_quorum(answers: &[Answer]) -> Option<bool> {
    let is_serving = answers.iter().any(|answer| answer.is_serving);
    (is_serving || answers.iter().all(|answer| answer.rejection.is_none())).then_some(is_serving)
}

/// Restored members with other IDs than the template's do not stop emptied pods from bootstrapping.
fn empty_start_warning(request: &Request) -> Option<String> {
    (request.empty_start == EmptyStart::Unknown && request.members.len() > 1).then(|| {
        "the members will get new IDs, because Rekindle cannot compute their usual IDs from the \
         pod template. If most members lose their volumes afterwards, they will form an empty \
         cluster that accepts writes. Put ETCD_INITIAL_CLUSTER and ETCD_INITIAL_CLUSTER_TOKEN \
         into the template as plain values first, or set ETCD_INITIAL_CLUSTER_STATE to existing"
            .to_owned()
    })
}

/// Without a user, etcd takes the client certificate's common name for one.
fn certificate_warning(has_auth: bool, has_user: bool) -> Option<String> {
    (has_auth && !has_user).then(|| {
        format!(
            "authentication is enabled in the backup, and no user is set. The client \
             certificate's common name must be a user with the root role, and etcd must run \
             with --client-cert-auth. If not, the restore will be rolled back. To log in with a \
             password instead, {USER_REMEDY}"
        )
    })
}

fn loss_warnings(found: &Preview, live_revision: Option<i64>) -> Vec<String> {
    let lost = found.omissions.descriptions().chain(found.later_changes.iter().cloned());
    let lost = lost.map(|changes| format!("not restored: {changes}"));
    let mut warnings: Vec<_> = lost.collect();
    let revision = found.facts.revision().get();
    let archived = found.archive_revision.map_or(revision, Revision::get);
    let time = found.time.map(rekindle_ops::runtime::time::format_time);
    let since = time.unwrap_or_else(|| "the backup was taken".to_owned());
    match live_revision {
        Some(live) if live > archived => warnings.push(format!(
            "the cluster is at revision {live}: the {} since {since} will be lost",
            count(live.saturating_sub(revision), "revision")
        )),
        Some(live) if live >= revision => {}
        _ => warnings.push(format!("any changes since {since} will be lost")),
    }
    warnings
}

fn version_warning(request: &Request, found: &Preview) -> Option<String> {
    let line = Version::parse(request.etcd_version.as_deref()?)?.line();
    let marks = found.facts.marks;
    let consequence = match marks.boots_on(line) {
        Boots::Yes => return None,
        Boots::Unsupported => "etcd does not support this downgrade",
        Boots::No => "etcd will not start, and the restore will be rolled back",
    };
    let writer = marks.written_by().unwrap_or(marks.format());
    Some(format!(
        "the backup is from etcd {writer}, but the StatefulSet runs {line}: {consequence}"
    ))
}

/// These are not failures: the backup may have other users than the cluster, and members may be down.
fn access_warnings(answers: &[Answer]) -> Vec<String> {
    const CONSEQUENCE: &str = "the restored members cannot be verified, and the restore will be \
                               rolled back";
    let mut warnings = Vec::new();
    if let Some(error) = answers.iter().find_map(|answer| answer.denial.as_ref()) {
        warnings.push(format!(
            "etcd rejects the credentials: {error}. Unless they are valid in the backup, \
             {CONSEQUENCE}. To use other credentials, {USER_REMEDY}"
        ));
    }
    if let Some(error) = answers.iter().find_map(|answer| answer.rejection.as_ref()) {
        warnings.push(format!(
            "cannot query a member: {error}. If that persists, {CONSEQUENCE}. To use other TLS \
             files, create a new EtcdRestore with spec.etcd.tlsSecretRef"
        ));
    }
    let is_silent = |answer: &Answer| answer.revision.is_none() && !answer.is_serving;
    if warnings.is_empty() && !answers.is_empty() && answers.iter().all(is_silent) {
        warnings.push(format!(
            "no member responds. If a NetworkPolicy blocks the restore's Jobs, {CONSEQUENCE}"
        ));
    }
    warnings
}

fn client_warnings(found: &Preview, latest_revision: Option<i64>) -> Vec<String> {
    let mut warnings = Vec::new();
    let restored = found.facts.revision().get().saturating_add_unsigned(found.bump);
    if let Some(latest) = latest_revision.filter(|latest| *latest > restored) {
        warnings.push(format!(
            "the revision goes back from {latest} to {restored}, so clients that watch keys will \
             miss changes. Restart them afterwards, or create a new EtcdRestore without \
             spec.overrides.bumpRevision"
        ));
    }
    if found.has_leases {
        warnings.push(
            "the backup's leases start again with their full TTL, and leases granted after it \
             are lost"
                .to_owned(),
        );
    }
    if found.is_kubernetes {
        warnings.push(
            "after the restore, restart the kube-apiserver, kube-controller-manager and \
             kube-scheduler that use this etcd. Then restart that cluster's kubelets, and then \
             its controllers. They all keep cached objects from before the restore"
                .to_owned(),
        );
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_is_unknown_only_if_no_member_serves_and_one_rejects_the_query() {
        let down = Answer::default;
        let alone = || Answer { revision: Some(7), ..down() };
        let serving = || Answer { is_serving: true, ..alone() };
        let rejecting = || Answer { rejection: Some("bad certificate".to_owned()), ..down() };
        assert_eq!(has_quorum(&[]), Some(false));
        assert_eq!(has_quorum(&[down(), alone()]), Some(false));
        assert_eq!(has_quorum(&[down(), rejecting()]), None);
        assert_eq!(has_quorum(&[rejecting(), serving()]), Some(true));
    }

    #[test]
    fn warns_of_every_foreseeable_failure_to_verify() {
        let denied = Answer { denial: Some("wrong password".to_owned()), ..Answer::default() };
        let tls = Answer { rejection: Some("bad certificate".to_owned()), ..Answer::default() };
        let serving = Answer { is_serving: true, ..Answer::default() };
        for (answers, expected) in [
            (vec![serving.clone()], vec![]),
            (vec![Answer::default()], vec!["no member responds"]),
            (vec![denied.clone()], vec!["wrong password"]),
            (vec![serving, tls, denied], vec!["wrong password", "bad certificate"]),
        ] {
            let warnings = access_warnings(&answers);
            assert_eq!(warnings.len(), expected.len(), "{warnings:?}");
            assert!(warnings.iter().zip(expected).all(|(warning, text)| warning.contains(text)));
        }
        assert!(certificate_warning(true, false).unwrap().contains("common name"));
        assert_eq!(certificate_warning(true, true).or(certificate_warning(false, false)), None);
    }
}
