//! `endpoint status`, `endpoint health` and `endpoint hashkv`.

use super::report::{EtcdctlReport, QueryOptions, without_defaults};
use super::targets::{EndpointTarget, query_all, resolve_targets};
use crate::access::cluster::explain;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use crate::runtime::outcome::Outcome;
use crate::runtime::report::Format;
use crate::runtime::text::format_bytes;
use rekindle_client::{Error, EtcdFault, HashKv, Member, Status};
use rekindle_protocol::exit::Code;
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const STATUS_COLUMNS: &[&str] = &[
    "ENDPOINT",
    "ID",
    "VERSION",
    "STORAGE VERSION",
    "DB SIZE",
    "IN USE",
    "PERCENTAGE NOT IN USE",
    "QUOTA",
    "IS LEADER",
    "IS LEARNER",
    "RAFT TERM",
    "RAFT INDEX",
    "RAFT APPLIED INDEX",
    "ERRORS",
    "DOWNGRADE TARGET VERSION",
    "DOWNGRADE ENABLED",
];

/// Queries the status of each endpoint.
pub fn endpoint_status(
    context: &Context,
    options: &QueryOptions,
) -> Result<Outcome<EtcdctlReport>, Failure> {
    collect_responses(
        context,
        options,
        STATUS_COLUMNS,
        async |member| member.status().await,
        add_status,
    )
}

/// Queries the HashKV of each endpoint up to `revision`; 0 means the latest.
pub fn endpoint_hashkv(
    context: &Context,
    options: &QueryOptions,
    revision: i64,
) -> Result<Outcome<EtcdctlReport>, Failure> {
    let hash = async |member: &Member| {
        let hash = member.hash_kv(revision).await?;
        member.verify(hash.header.into()).map(|()| hash)
    };
    collect_responses(context, options, &["ENDPOINT", "HASH", "HASH REVISION"], hash, add_hash)
}

/// Reports the answers that arrive. The status is an error if an endpoint gave none.
fn collect_responses<T>(
    context: &Context,
    options: &QueryOptions,
    columns: &'static [&'static str],
    query: impl AsyncFn(&Member) -> Result<T, Error>,
    add: fn(&mut EtcdctlReport, &str, &T) -> Value,
) -> Result<Outcome<EtcdctlReport>, Failure> {
    let calls = context.calls()?;
    let targets = resolve_targets(context, &options.connect, &calls)?;
    let mut report = EtcdctlReport::new(options, columns);
    let mut json = Vec::new();
    let mut errors = Vec::new();
    for (target, answer) in targets.iter().zip(query_all(&calls, &targets, query)?) {
        match answer {
            Ok(answer) => json.push(add(&mut report, &target.name, &answer)),
            Err(error) => errors.push(explain(error)),
        }
    }
    report.json = json.into();
    let status = errors.pop().map_or(Ok(()), |last| Err(with_etcdctl_exit_code(last)));
    for failure in errors {
        context.info(format!("error: {}", failure.message));
    }
    Ok(Outcome { report, status })
}

/// etcdctl exits with 1 for a failed endpoint, and scripts test for that.
fn with_etcdctl_exit_code(mut failure: Failure) -> Failure {
    failure.code = Code::Failed;
    failure
}

fn add_status(report: &mut EtcdctlReport, endpoint: &str, status: &Status) -> Value {
    let target = status.downgrade.as_ref().map_or("", |it| &*it.target_version);
    let in_use = status.db_size_in_use.saturating_mul(100).checked_div(status.db_size);
    report.rows.push(vec![
        endpoint.to_owned(),
        format!("{:x}", status.header.member_id),
        status.version.clone(),
        status.storage_version.clone(),
        format_bytes(status.db_size),
        format_bytes(status.db_size_in_use),
        format!("{}%", in_use.map_or(0, |percent| 100_u64.saturating_sub(percent))),
        format_bytes(status.db_size_quota),
        (status.leader == status.header.member_id).to_string(),
        status.is_learner.to_string(),
        status.raft_term.to_string(),
        status.raft_index.to_string(),
        status.raft_applied_index.to_string(),
        status.errors.join(", "),
        target.to_owned(),
        status.downgrade.is_some().to_string(),
    ]);
    let header = report.add_header(status.header);
    report.add_quoted_field("Version", &status.version);
    report.add_quoted_field("StorageVersion", &status.storage_version);
    report.add_field("DBSize", status.db_size);
    report.add_field("DBSizeInUse", status.db_size_in_use);
    report.add_field("DBSizeQuota", status.db_size_quota);
    report.add_id_field("Leader", status.leader);
    report.add_field("IsLearner", status.is_learner);
    report.add_field("RaftIndex", status.raft_index);
    report.add_field("RaftAppliedIndex", status.raft_applied_index);
    report.add_field("Errors", format!("[{}]", status.errors.join(" ")));
    report.add_quoted_field("Endpoint", endpoint);
    report.add_quoted_field("DowngradeTargetVersion", target);
    report.add_field("DowngradeEnabled", status.downgrade.is_some());
    report.end_fields();
    let mut json = without_defaults(json!({
        "header": header, "version": status.version, "dbSize": status.db_size,
        "leader": report.id_json(status.leader), "raftIndex": status.raft_index,
        "raftTerm": status.raft_term, "raftAppliedIndex": status.raft_applied_index,
        "errors": status.errors, "dbSizeInUse": status.db_size_in_use,
        "isLearner": status.is_learner, "storageVersion": status.storage_version,
        "dbSizeQuota": status.db_size_quota,
    }));
    // The quota and the downgrade information were both added in etcd 3.6.
    if status.db_size_quota != 0 {
        let downgrade = json!({ "enabled": status.downgrade.is_some(), "targetVersion": target });
        json["downgradeInfo"] = without_defaults(downgrade);
    }
    json!({ "Endpoint": endpoint, "Status": json })
}

fn add_hash(report: &mut EtcdctlReport, endpoint: &str, hash: &HashKv) -> Value {
    report.rows.push(vec![endpoint.to_owned(), hash.hash.to_string(), hash.revision.to_string()]);
    let header = report.add_header(hash.header);
    report.add_quoted_field("Endpoint", endpoint);
    report.add_field("Hash", hash.hash);
    report.add_field("HashRevision", hash.revision);
    report.end_fields();
    let json = without_defaults(json!({
        "header": header, "hash": hash.hash, "compact_revision": hash.compact_revision,
        "hash_revision": hash.revision,
    }));
    json!({ "Endpoint": endpoint, "HashKV": json })
}

/// The duration of a linearizable read, and the alarms that the member reports.
async fn probe_health(member: &Member) -> (Duration, Result<Vec<String>, Error>) {
    let began = Instant::now();
    let read = member.read_as_of_now().await;
    let took = began.elapsed();
    if let Err(error) = read {
        return (took, Err(error));
    }
    let errors = match member.status().await {
        Err(error) if error.etcd_fault() == Some(EtcdFault::PermissionDenied) => Ok(Vec::new()),
        status => status.map(|status| status.errors),
    };
    // etcd lists each alarm as "memberID:1 alarm:NOSPACE ".
    let alarm = |error: &String| Some(error.split_once("alarm:")?.1.trim().to_owned());
    (took, errors.map(|errors| errors.iter().filter_map(alarm).collect()))
}

/// Checks each endpoint. As in etcdctl, the simple format lists unhealthy ones on standard error.
pub fn endpoint_health(
    context: &Context,
    options: &QueryOptions,
    format: Format,
) -> Result<Outcome<EtcdctlReport>, Failure> {
    let calls = context.calls()?;
    let targets = resolve_targets(context, &options.connect, &calls)?;
    let answers = query_all(&calls, &targets, async |member| Ok(probe_health(member).await))?;
    let mut report = EtcdctlReport::new(options, &["ENDPOINT", "HEALTH", "TOOK", "ERROR"]);
    let (mut json, mut lines) = (Vec::new(), Vec::new());
    for (EndpointTarget { name, .. }, (took, alarms)) in
        targets.iter().zip(answers.into_iter().flatten())
    {
        let error = match alarms {
            Ok(alarms) if alarms.is_empty() => String::new(),
            Ok(alarms) => format!("Active Alarm(s): {} ", alarms.join(" ")),
            Err(error) => error.to_string(),
        };
        let (took, is_healthy) = (format!("{took:?}"), error.is_empty());
        let mut entry = json!({ "endpoint": name, "health": is_healthy, "took": took });
        if is_healthy {
            lines
                .push(format!("{name} is healthy: successfully committed proposal: took = {took}"));
        } else {
            entry["error"] = error.clone().into();
            if format == Format::Simple {
                context.info(format!("{name} is unhealthy: failed to commit proposal: {error}"));
            }
        }
        json.push(entry);
        report.add_quoted_field("Endpoint", name);
        report.add_field("Health", is_healthy);
        report.add_field("Took", &took);
        report.add_field("Error", &error);
        report.end_fields();
        report.rows.push(vec![name.clone(), is_healthy.to_string(), took, error]);
    }
    let is_healthy = lines.len() == targets.len();
    report.simple = Some(lines);
    report.json = json.into();
    let unhealthy = || {
        Failure::new(Code::Failed, "unhealthy cluster")
            .remedy("run rekindle check with the same connection flags for a diagnosis")
    };
    Ok(Outcome { report, status: is_healthy.then_some(()).ok_or_else(unhealthy) })
}
