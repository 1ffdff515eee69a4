//! `member list` and `alarm list`.

use super::report::{EtcdctlReport, QueryOptions, without_defaults};
use crate::access::cluster::connect;
use crate::runtime::context::Context;
use crate::runtime::error::Failure;
use rekindle_client::{AlarmKind, MemberList, Role};
use rekindle_protocol::exit::Code;
use serde_json::json;

/// The consistency of a read, with etcdctl's names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Consistency {
    /// Linearizable: requires a quorum.
    L,
    /// Serializable: one member answers, and may be out of date.
    S,
}

/// Lists the members of the cluster.
pub fn member_list(
    context: &Context,
    query: &QueryOptions,
    consistency: Consistency,
) -> Result<EtcdctlReport, Failure> {
    let calls = context.calls()?;
    let client = connect(context, &query.connect)?.client;
    if consistency == Consistency::S {
        return Ok(members_report(query, &calls.wait(client.known_members())?));
    }
    match calls.wait(client.member_list()) {
        Ok(list) => Ok(members_report(query, &list)),
        Err(failure) if failure.code == Code::Transient => {
            Err(match calls.wait(client.known_members()) {
                Ok(_) => failure.remedy("add --consistency s to list the members without a quorum"),
                Err(_) => failure,
            })
        }
        Err(failure) => Err(failure),
    }
}

fn members_report(options: &QueryOptions, list: &MemberList) -> EtcdctlReport {
    let columns = &["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"];
    let mut report = EtcdctlReport::new(options, columns);
    let header = report.add_header(list.header);
    let mut members = Vec::new();
    for member in &list.members {
        let is_learner = member.role == Role::Learner;
        report.rows.push(vec![
            format!("{:x}", member.id),
            if member.name.is_empty() { "unstarted" } else { "started" }.to_owned(),
            member.name.clone(),
            member.peer_urls.join(","),
            member.client_urls.join(","),
            is_learner.to_string(),
        ]);
        report.add_id_field("ID", member.id);
        report.add_quoted_field("Name", &member.name);
        for (name, urls) in [("PeerURL", &member.peer_urls), ("ClientURL", &member.client_urls)] {
            for url in urls {
                report.add_quoted_field(name, url);
            }
        }
        report.add_field("IsLearner", is_learner);
        report.end_fields();
        members.push(without_defaults(json!({
            "ID": report.id_json(member.id), "name": member.name, "peerURLs": member.peer_urls,
            "clientURLs": member.client_urls, "isLearner": is_learner,
        })));
    }
    report.json = json!({ "header": header, "members": members });
    report
}

/// Lists the active alarms of the cluster.
pub fn alarm_list(context: &Context, options: &QueryOptions) -> Result<EtcdctlReport, Failure> {
    let calls = context.calls()?;
    let client = connect(context, &options.connect)?.client;
    let (header, active) = calls.wait(client.alarm_list())?;
    let mut report = EtcdctlReport::new(options, &["MEMBER ID", "ALARM"]);
    let header = report.add_header(header);
    let mut alarms = Vec::new();
    let mut lines = Vec::new();
    for alarm in active {
        let name = match alarm.kind {
            AlarmKind::NoSpace => "NOSPACE".to_owned(),
            AlarmKind::Corrupt => "CORRUPT".to_owned(),
            other => other.number().to_string(),
        };
        lines.push(format!("memberID:{} alarm:{name} ", alarm.member_id));
        report.add_id_field("MemberID", alarm.member_id);
        report.add_field("AlarmType", &name);
        report.end_fields();
        alarms.push(
            json!({ "memberID": report.id_json(alarm.member_id), "alarm": alarm.kind.number() }),
        );
        report.rows.push(vec![format!("{:x}", alarm.member_id), name]);
    }
    report.simple = Some(lines);
    report.json = without_defaults(json!({ "header": header, "alarms": alarms }));
    Ok(report)
}
