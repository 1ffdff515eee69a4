use super::*;
use crate::resources::EtcdRestoreSpec;
use crate::restore::job_state::{observe, outcome};
use crate::restore::machine::Activity;
use crate::restore::members::{claim, pod};
use k8s_openapi::jiff::Timestamp;

fn stateful_set() -> StatefulSet {
    let set = json!({
        "metadata": {"name": "etcd", "namespace": "db", "uid": "1"},
        "status": {"replicas": 1, "updateRevision": "etcd-abc"},
        "spec": {
            "selector": {"matchLabels": {"app": "etcd"}},
            "template": {
                "metadata": {"labels": {"app": "etcd"}},
                "spec": {
                    "serviceAccountName": "etcd",
                    "securityContext": {"fsGroup": 1001},
                    "nodeSelector": {"disk": "ssd"},
                    "imagePullSecrets": [{"name": "for-etcd"}],
                    "affinity": {"podAntiAffinity": {
                        "requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "zone"}],
                    }},
                    "containers": [{"name": "etcd"}],
                },
            },
            "volumeClaimTemplates": [{
                "metadata": {"name": "data", "labels": {"tier": "fast"}},
                "spec": {"storageClassName": "ssd"},
                "status": {"phase": "Pending"},
            }],
        },
    });
    serde_json::from_value(set).unwrap()
}

/// Returns the pod template of a Job for a member with two mounts of one claim.
fn pod_template(task: Task, user: Option<i64>) -> Value {
    pod_template_for(task, Target { user, ..Target::default() })
}

fn pod_template_for(task: Task, target: Target) -> Value {
    let volume = |path: &str| MemberVolume {
        template: "data".to_owned(),
        claim: "data-etcd-0".to_owned(),
        mount_path: format!("/{path}"),
        sub_path: Some(path.to_owned()),
    };
    let member = TargetMember {
        pod: "etcd-0".to_owned(),
        name: "$(NAME)".to_owned(),
        client_scheme: "http".to_owned(),
        client_port: 2379,
        volumes: vec![volume("db"), volume("wal")],
        ..TargetMember::default()
    };
    let pod = json!({"metadata": {"name": "etcd-0"}, "status": {"podIP": "2001:db8::1"}});
    let source = (task.source_use() == SourceUse::Required).then(|| Source {
        files: BTreeMap::new(),
        identity: None,
        location: "s3://bucket/archive".to_owned(),
        point: "latest".to_owned(),
        pod_template: PodTemplate::default(),
        version: String::new(),
    });
    let target = Target { members: vec![member], ..target };
    let order = JobOrder {
        name: "j".to_owned(),
        task,
        target,
        backup: None,
        node: None,
        deadline_seconds: 9,
    };
    let context = JobContext {
        restore: &EtcdRestore::new("r", EtcdRestoreSpec::default()),
        stateful_set: Some(&stateful_set()),
        pods: &[serde_json::from_value(pod).unwrap()],
        image: "rekindle:1",
        pull_secrets: &[LocalObjectReference { name: "for-rekindle".to_owned() }],
    };
    let manifest = job(&context, &order, source.as_ref());
    let typed: Job = serde_json::from_value(manifest.clone()).unwrap();
    assert_eq!(mounts_secret(&typed), source.is_some());
    assert_eq!(json!(typed), manifest, "the manifest has an unknown field");
    manifest["spec"]["template"].clone()
}

#[test]
fn job_inherits_placement_but_not_identity() {
    let template = pod_template(Task::Activate(0), Some(1001));
    assert!(template["metadata"]["labels"]["app"].is_null());
    let pod = &template["spec"];
    assert!(pod["serviceAccountName"].is_null());
    assert_eq!(pod["securityContext"]["fsGroup"], 1001);
    assert_eq!(pod["nodeSelector"]["disk"], "ssd");
    assert_eq!(pod["imagePullSecrets"], json!([{"name": "for-etcd"}, {"name": "for-rekindle"}]));
    assert!(pod["affinity"].to_string().contains(r#""topologyKey":"zone""#));
    assert_eq!(pod["volumes"].as_array().unwrap().len(), 2, "one claim and /tmp");
    let mount = json!({"name": "data-0", "mountPath": "/wal", "subPath": "wal"});
    assert_eq!(pod["containers"][0]["volumeMounts"][1], mount);
    let text = pod["containers"][0]["env"][0]["value"].as_str().unwrap();
    assert!(!text.contains('$'));
    let member = serde_json::from_str::<Request>(text).unwrap().members.remove(0);
    assert_eq!(member.name, "$(NAME)");
    assert_eq!(member.client_url.unwrap(), "http://[2001:db8::1]:2379");
}

#[test]
fn job_runs_as_root_only_for_data_of_root_or_an_unknown_user() {
    for (task, user, want) in [
        (Task::Stage(0), Some(1001), 1001),
        (Task::Stage(0), Some(0), 0),
        (Task::Reinstate(0), None, 0),
        (Task::Plan, Some(1001), 1001),
        (Task::Plan, None, UNPRIVILEGED_USER),
    ] {
        let template = pod_template(task, user);
        let context = &template["spec"]["containers"][0]["securityContext"];
        assert_eq!(context["runAsUser"], want);
        assert_eq!(context["runAsNonRoot"], want != 0);
        assert_eq!(context["capabilities"]["add"].is_null(), want != 0);
    }
}

#[test]
fn claim_equals_that_of_the_stateful_set_controller() {
    let want = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim",
        "metadata": {
            "name": "data-etcd-1", "namespace": "db", "labels": {"app": "etcd", "tier": "fast"},
        },
        "spec": {"storageClassName": "ssd"},
    });
    assert_eq!(json!(claim(&stateful_set(), "data", "data-etcd-1")), want);
    assert_eq!(claim(&stateful_set(), "other", "other-etcd-1"), None);
}

#[test]
fn outcome_waits_for_every_pod() {
    let pod = |phase: &str, message: &str| -> Pod {
        let container = json!({
            "name": "restore", "image": "", "imageID": "", "ready": false, "restartCount": 0,
            "state": {"terminated": {"exitCode": 0, "message": message}},
        });
        let status = json!({"phase": phase, "containerStatuses": [container]});
        serde_json::from_value(json!({"metadata": {}, "status": status})).unwrap()
    };
    let done = || pod("Succeeded", r#""done""#);
    for (condition, pods, want) in [
        ("", vec![], "None"),
        ("", vec![pod("Failed", "")], "None"),
        ("Failed", vec![pod("Running", "")], "None"),
        ("", vec![done(), pod("Running", "")], "None"),
        ("", vec![pod("Failed", ""), done()], "Some(Done)"),
        ("Complete", vec![pod("Succeeded", "{")], "cannot read the result"),
        ("Complete", vec![], "its pod was deleted"),
        ("Failed", vec![pod("Failed", "first\nlast\n")], "last pod: Error: last"),
    ] {
        let status = json!({"conditions": [{"type": condition, "status": "True"}]});
        let job = serde_json::from_value(json!({"metadata": {}, "status": status})).unwrap();
        let found = format!("{:?}", outcome(&job, &pods));
        assert!(found.contains(want), "{found}");
    }
}

#[test]
fn job_names_no_user_if_the_platform_assigns_it() {
    for task in [Task::Plan, Task::Stage(0)] {
        let template =
            pod_template_for(task, Target { is_user_assigned: true, ..Target::default() });
        let context = &template["spec"]["containers"][0]["securityContext"];
        assert!(context["runAsUser"].is_null() && context["runAsNonRoot"] == true, "{context}");
    }
}

#[test]
fn the_configurations_template_changes_neither_the_owner_nor_the_place_of_volumes() {
    let given = json!({
        "serviceAccountName": "backup", "labels": {"team": "db"}, "nodeSelector": {"pool": "infra"},
        "securityContext": {"fsGroup": 7, "runAsUser": 7, "supplementalGroups": [9]},
        "env": [{"name": "HTTPS_PROXY", "value": "proxy"}],
    });
    let target =
        Target { pod_template: serde_json::from_value(given).unwrap(), ..Target::default() };
    let template = pod_template_for(Task::Stage(0), target.clone());
    let pod = &template["spec"];
    assert!(
        pod["serviceAccountName"] == "backup" && template["metadata"]["labels"]["team"] == "db"
    );
    assert_eq!(pod["securityContext"], json!({"fsGroup": 1001, "supplementalGroups": [9]}));
    assert_eq!(pod["nodeSelector"], json!({"disk": "ssd"}));
    assert_eq!(pod["containers"][0]["env"][1]["name"], "HTTPS_PROXY");
    assert_eq!(
        pod_template_for(Task::Plan, target)["spec"]["nodeSelector"],
        json!({"pool": "infra"})
    );
}

#[test]
fn pod_has_the_identity_of_its_member() {
    let pod = json!(pod(&stateful_set(), "etcd-2"));
    assert_eq!(pod["spec"]["hostname"], "etcd-2");
    assert_eq!(pod["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"], "data-etcd-2");
    assert_eq!(pod["metadata"]["labels"]["controller-revision-hash"], "etcd-abc");
    assert_eq!(pod["metadata"]["ownerReferences"][0]["controller"], true);
}

#[test]
fn a_job_is_idle_only_if_no_container_can_have_run() {
    let pod = |phase: &str, node: Option<&str>, reason: &str| -> Pod {
        let container = json!({"name": "restore", "state": {"waiting": {"reason": reason}}});
        let status = json!({"phase": phase, "containerStatuses": [container]});
        let spec = json!({"containers": [], "nodeName": node});
        serde_json::from_value(json!({"metadata": {}, "spec": spec, "status": status})).unwrap()
    };
    for (failed, pods, want) in [
        (0, vec![], Activity::Idle),
        (0, vec![pod("Pending", None, "")], Activity::Idle),
        (0, vec![pod("Pending", Some("a"), "ImagePullBackOff")], Activity::Idle),
        (0, vec![pod("Pending", Some("a"), "ContainerCreating")], Activity::Starting),
        (0, vec![pod("Running", Some("a"), "")], Activity::Started),
        (1, vec![], Activity::Started),
    ] {
        let job =
            serde_json::from_value(json!({"metadata": {}, "status": {"failed": failed}})).unwrap();
        assert_eq!(observe(String::new(), Some(&job), pods, Timestamp::UNIX_EPOCH).activity, want);
    }
}
