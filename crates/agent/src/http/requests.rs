//! Named requests, with which a client runs jobs once and gets exactly their results.

use super::Server;
use super::api::is_on_demand;
use super::request::ApiRequest;
use super::response::Reply;
use crate::jobs::records::{self, Record};
use crate::jobs::{Lane, jobs_of};
use crate::supervisor::{JobRequest, PointName};
use rekindle_config::{parse_duration, parse_point_name};
use schemars::JsonSchema;
use serde::Serialize;
use std::collections::BTreeMap;

/// Maximum length of a request's ID.
const ID_LENGTH_MAX: usize = 64;

/// Progress of a named request.
#[derive(Debug, Default, Serialize, JsonSchema)]
pub(super) struct RequestView {
    /// The finished job runs of this request.
    records: Vec<Record>,
    /// Names of the jobs whose results are not available yet.
    pending: Vec<String>,
}

/// Queues the request unless the agent already has it, and returns its progress.
pub(super) fn poll(server: &Server, req: &ApiRequest) -> Result<Reply, Reply> {
    let (name, cluster) =
        server.with_cluster(req, |name, state| (name.to_owned(), state.cluster.clone()))?;
    let id = req.field("id").unwrap_or_default();
    let is_plain = id.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if !is_plain || !(1..=ID_LENGTH_MAX).contains(&id.len()) {
        let remedy = format!("set id to at most {ID_LENGTH_MAX} letters, digits and hyphens");
        return Err(Reply::error(400, "invalid request ID", &remedy));
    }
    let has_archives = cluster.as_ref().is_some_and(|cluster| !cluster.archives.is_empty());
    let jobs = cluster.and_then(|cluster| jobs_of(&cluster).ok()).unwrap_or_default();
    let mut lanes: BTreeMap<Lane, Vec<String>> = BTreeMap::new();
    for wanted in req.field("jobs").unwrap_or_default().split(',') {
        let Some(job) = jobs.iter().find(|job| job.name == wanted && is_on_demand(wanted)) else {
            let remedy = "choose base backup, snapshot, verification or drill jobs from the \
                          cluster's list of jobs";
            let error = "a job does not exist or cannot be run on demand";
            return Err(Reply::error(404, error, remedy));
        };
        let names = lanes.entry(job.lane).or_default();
        if !names.contains(&job.name) {
            names.push(job.name.clone());
        }
    }
    let point_name =
        point_name(req, id).map_err(|why| Reply::error(400, why, "correct name or keepFor"))?;
    if point_name.is_some() && has_archives && !lanes.contains_key(&Lane::Base) {
        let remedy = "add a base backup job to jobs, or omit name";
        return Err(Reply::error(400, "only a base backup can have a name", remedy));
    }
    let state = server.settings.state.join("clusters").join(name);
    let mut view = RequestView::default();
    for (lane, jobs) in lanes {
        let request =
            JobRequest { asked: records::now(), job: None, jobs, name: point_name.clone() };
        let polled = request.poll(&state, &format!("{lane:?}-{id}")).map_err(|error| {
            let remedy = "check the agent's state directory and its disk";
            Reply::error(503, format!("cannot queue the job: {error}"), remedy)
        })?;
        match polled {
            Some(records) => view.records.extend(records),
            None => view.pending.extend(request.jobs),
        }
    }
    Ok(Reply::json(&view))
}

/// The name that the request gives to its base backups.
fn point_name(req: &ApiRequest, id: &str) -> Result<Option<PointName>, String> {
    let Some(name) = req.field("name") else { return Ok(None) };
    let name = parse_point_name(name).map_err(|why| format!("invalid name: {why}"))?;
    let keep_for = req.field("keepFor").map(parse_duration).transpose();
    let keep_for = keep_for.map_err(|why| format!("invalid keepFor: {why}"))?;
    Ok(Some(PointName { name, keep_for, request: Some(id.to_owned()) }))
}
