//! Creates Jobs through an API server that runs in the test's process.

use super::*;
use crate::controller::cache::WatchCache;
use crate::controller::events::Recorder;
use crate::resources::{EtcdRestoreSpec, PodTemplate};
use crate::restore::target::Target;
use crate::settings::Settings;
use axum::body::Bytes;
use axum::http::{Method, StatusCode, Uri};
use parking_lot::Mutex;
use rekindle_agent::log::Log;
use rekindle_protocol::restore_job::{Backup, Request};
use serde_json::Value;
use std::sync::Arc;

/// What keeps a Job from the source.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Obstacle {
    None,
    NoConfiguration,
    SecretIsHeld,
    SecretIsRejected,
}

/// A client for an API server that has no objects, and appends the created ones to `created`.
fn client(obstacle: Obstacle, created: Arc<Mutex<Vec<Value>>>) -> kube::Client {
    let respond = move |method: Method, uri: Uri, body: Bytes| async move {
        let failure = |code: StatusCode, reason| {
            let status = json!({"status": "Failure", "code": code.as_u16(), "reason": reason});
            (code, status.to_string())
        };
        if method == Method::GET && uri.path().ends_with('s') {
            (StatusCode::OK, json!({"metadata": {}, "items": []}).to_string())
        } else if method == Method::GET {
            failure(StatusCode::NOT_FOUND, "NotFound")
        } else if uri.path().ends_with("secrets") && obstacle == Obstacle::SecretIsRejected {
            failure(StatusCode::FORBIDDEN, "Forbidden")
        } else {
            let object: Value = serde_json::from_slice(&body).unwrap();
            created.lock().push(object.clone());
            (StatusCode::CREATED, object.to_string())
        }
    };
    kube::Client::new(axum::Router::new().fallback(respond), "db")
}

/// Returns the objects that were created, and whether the Secret is recorded as one to delete.
async fn create_job(task: Task, obstacle: Obstacle) -> Result<(Vec<Value>, bool), String> {
    let created = Arc::new(Mutex::new(Vec::new()));
    let client = client(obstacle, Arc::clone(&created));
    let log: Log = Arc::new(drop);
    let executor = Executor {
        settings: Settings {
            namespace: "db".to_owned(),
            image: "rekindle:1".to_owned(),
            creates_default: false,
            volume: None,
        },
        watched: Arc::new(WatchCache::start(&client, "db", &Arc::default(), &log)),
        recorder: Recorder::new(client.clone(), "test".into()),
        client,
        log,
    };
    let source = (obstacle != Obstacle::NoConfiguration).then(|| Source {
        files: [("config".to_owned(), Vec::new())].into(),
        identity: None,
        location: "s3://bucket/archive".to_owned(),
        point: "10m".to_owned(),
        pod_template: PodTemplate::default(),
        version: String::new(),
    });
    let source = source.ok_or_else(|| "not found".to_owned());
    let mut restore = EtcdRestore::new("r", EtcdRestoreSpec::default());
    restore.spec.stateful_set.name = "etcd".to_owned();
    let metadata = json!({"namespace": "db", "creationTimestamp": "1970-01-01T00:01:00Z"});
    restore.metadata = serde_json::from_value(metadata).unwrap();
    let mut seen = executor.observe(&restore, &[], &source).await.unwrap();
    seen.secret_holder = (obstacle == Obstacle::SecretIsHeld).then(|| "other".to_owned());
    let (target, backup) = (Target::default(), Some(Backup::default()));
    let order =
        JobOrder { name: "j".to_owned(), task, target, backup, node: None, deadline_seconds: 9 };
    let mut memory = Memory { is_secret_deleted: true, ..Memory::default() };
    let action = Action::CreateJob(Box::new(order));
    executor.execute(&action, &restore, &seen, &source, &mut memory).await?;
    let objects = created.lock().clone();
    Ok((objects, !memory.is_secret_deleted))
}

/// The request of a Job, and its volume for the Secret or null.
fn request_and_secret(job: &Value) -> (Request, Value) {
    let pod = &job["spec"]["template"]["spec"];
    let request = pod["containers"][0]["env"][0]["value"].as_str().unwrap();
    let secret = pod["volumes"].as_array().unwrap().iter().find_map(|volume| volume.get("secret"));
    (serde_json::from_str(request).unwrap(), secret.cloned().unwrap_or_default())
}

#[tokio::test]
async fn a_job_gets_the_source_if_its_task_uses_it() {
    for (task, is_optional) in [
        (Task::Plan, false),
        (Task::Activate(0), true),
        (Task::Reinstate(0), true),
        (Task::Reinstate(2), true),
    ] {
        let (created, must_delete_secret) = create_job(task, Obstacle::None).await.unwrap();
        assert!(must_delete_secret && created[0]["metadata"]["name"] == RESTORE_SECRET);
        let (request, secret) = request_and_secret(&created[1]);
        assert_eq!(secret["optional"] == true, is_optional, "{secret}");
        assert!(!request.config.is_empty() && request.backup.is_some());
        assert_eq!((&*request.location, request.created_s), ("s3://bucket/archive", Some(60)));
    }
}

#[tokio::test]
async fn only_a_task_that_requires_the_source_waits_for_it() {
    let mut cases =
        vec![(Task::Activate(1), Obstacle::None), (Task::Deactivate(0), Obstacle::None)];
    for obstacle in [Obstacle::NoConfiguration, Obstacle::SecretIsHeld, Obstacle::SecretIsRejected]
    {
        assert!(create_job(Task::Stage(0), obstacle).await.is_err(), "{obstacle:?}");
        cases.extend([(Task::Activate(0), obstacle), (Task::Reinstate(1), obstacle)]);
    }
    for (task, obstacle) in cases {
        let (created, _) = create_job(task, obstacle).await.unwrap();
        let [job] = &created[..] else { panic!("{obstacle:?}: {created:?}") };
        let (request, secret) = request_and_secret(job);
        assert!(secret.is_null() && request.config.is_empty() && request.location.is_empty());
    }
}
