//! Tests of the desired state. `expected/kubeadm.json` has all objects of one configuration, and
//! `EXPECTED=write` regenerates it. `golden/kubeadm.json` has those of the released version.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use rekindle_config::Config;
use rekindle_operator::desired::{Access, CONFIG_KEY, CurrentState, DesiredState, desired};
use rekindle_operator::manifests::monitoring;
use rekindle_operator::resources::{EtcdBackupConfiguration, FurtherStorage, HostFiles, S3};
use rekindle_operator::settings::{Settings, Volume};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

const KUBEADM: &str = include_str!("golden/kubeadm.yaml");

fn a_configuration(yaml: &str) -> EtcdBackupConfiguration {
    serde_saphyr::from_str(yaml).unwrap()
}

/// A configuration for another cluster.
fn another(name: &str) -> EtcdBackupConfiguration {
    a_configuration(&format!(
        "apiVersion: rekindle.dev/v1alpha1
kind: EtcdBackupConfiguration
metadata: {{name: {name}}}
spec:
  etcd: {{endpoints: ['https://10.0.0.1:2379'], tlsSecretRef: {{name: tls}}}}
  schedule: '@every 10m'
  remoteStorage: {{s3: {{bucket: fleet, secretRef: {{name: s3}}}}}}
"
    ))
}

fn a_secret(name: &str, keys: &[&str]) -> (String, Arc<Secret>) {
    let data =
        keys.iter().map(|key| ((*key).to_owned(), ByteString(format!("{name}-{key}").into())));
    let secret = Secret { data: Some(data.collect()), ..Secret::default() };
    (name.to_owned(), Arc::new(secret))
}

fn a_world(configurations: impl IntoIterator<Item = EtcdBackupConfiguration>) -> CurrentState {
    CurrentState {
        configurations: configurations.into_iter().map(Arc::new).collect(),
        secrets: BTreeMap::from([
            a_secret("s3", &["ACCESS_KEY", "SECRET_KEY", "ca.crt"]),
            a_secret("tls", &["ca.crt", "tls.crt", "tls.key"]),
        ]),
        access: Access::from([("token".to_owned(), b"0123456789abcdef".to_vec())]),
    }
}

fn wanted(world: &CurrentState) -> DesiredState {
    let (namespace, image) = ("rekindle".to_owned(), "rekindle:1".to_owned());
    let settings = Settings { namespace, image, creates_default: false, volume: None };
    let wanted = desired(world, &settings);
    wanted.objects.iter().for_each(assert_read_by_agents);
    wanted
}

/// Asserts that the agent's own parser accepts the generated configuration.
fn assert_read_by_agents(object: &Value) {
    if object["kind"] == "Secret" {
        let files = data(object);
        Config::parse(&files[CONFIG_KEY].replace("${NODE_IP}", "10.0.0.1")).unwrap();
    }
}

fn data(secret: &Value) -> BTreeMap<String, String> {
    let data: BTreeMap<String, ByteString> =
        serde_json::from_value(secret["data"].clone()).unwrap();
    data.into_iter().map(|(name, value)| (name, String::from_utf8(value.0).unwrap())).collect()
}

/// Adds the applied Secrets to the state that the next reconciliation sees.
fn apply(world: &mut CurrentState, wanted: &DesiredState) {
    for object in wanted.objects.iter().filter(|it| it["kind"] == "Secret") {
        let secret: Secret = serde_json::from_value(object.clone()).unwrap();
        world.secrets.insert(secret.name_any(), Arc::new(secret));
    }
}

fn names(wanted: &DesiredState) -> Vec<String> {
    let name = |object: &Value| {
        format!("{} {}", object["kind"], object["metadata"]["name"]).replace('"', "")
    };
    wanted.objects.iter().map(name).collect()
}

#[test]
fn builds_all_control_plane_objects() {
    let mut wanted = wanted(&a_world([a_configuration(KUBEADM)])).objects;
    for object in wanted.iter_mut().filter(|it| it["kind"] == "Secret") {
        let mut files = json!(data(object));
        for file in [CONFIG_KEY, "archives.json"] {
            let text = files[file].as_str().unwrap().to_owned();
            files[file] = serde_json::from_str(&text).unwrap();
        }
        object["data"] = files;
    }
    let found = format!("{}\n", serde_json::to_string_pretty(&wanted).unwrap());
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/expected/kubeadm.json");
    if std::env::var_os("EXPECTED").is_some() {
        std::fs::write(&path, &found).unwrap();
    }
    assert!(std::fs::read_to_string(path).unwrap() == found, "{found}");
}

/// An invalid configuration falls back on the agents' Secret, also on one from before an upgrade.
#[test]
fn reads_the_agent_secret_of_the_released_version() {
    let released: Vec<Value> = serde_json::from_str(include_str!("golden/kubeadm.json")).unwrap();
    let secret = released.iter().find(|object| object["kind"] == "Secret").unwrap();
    let files = secret["data"].as_object().unwrap().iter().map(|(name, content)| {
        let text = content.as_str().map_or_else(|| content.to_string(), str::to_owned);
        (name.clone(), ByteString(text.into_bytes()))
    });
    let deployed = Secret { data: Some(files.collect()), ..Secret::default() };
    let mut invalid = a_configuration(KUBEADM);
    invalid.spec.schedule = Some("never".to_owned());
    let mut world = a_world([invalid]);
    world.secrets.insert(secret["metadata"]["name"].as_str().unwrap().into(), Arc::new(deployed));
    let verdict = wanted(&world).verdicts.pop_first().unwrap().1;
    assert!(!verdict.errors.is_empty());
    assert_eq!(verdict.cluster, secret["data"][CONFIG_KEY]["clusters"][0]);
}

#[test]
fn many_clusters_share_an_agent_and_stay_with_it() {
    let fleet = || (0..21).map(|number| another(&format!("c{number:02}")));
    let mut world = a_world(fleet());
    let first = wanted(&world);
    let of_fleet = [
        "Secret rekindle-fleet-0",
        "Deployment rekindle-fleet-0",
        "Secret rekindle-fleet-1",
        "Deployment rekindle-fleet-1",
    ];
    assert_eq!(names(&first), of_fleet);
    assert_eq!(first.verdicts["c20"].workload.as_deref(), Some("rekindle-fleet-1"));
    apply(&mut world, &first);
    world.configurations.remove(3);
    let then = wanted(&world);
    assert_eq!(then.verdicts["c20"].workload.as_deref(), Some("rekindle-fleet-1"), "it was moved");
    world.configurations.push(Arc::new(another("a-new-one")));
    let then = wanted(&world);
    assert_eq!(then.verdicts["a-new-one"].workload.as_deref(), Some("rekindle-fleet-0"));
}

/// Without a volume, an agent's journal is lost with its pod, and the next agent starts a new
/// timeline in an encrypted archive.
#[test]
fn external_cluster_agents_may_have_volumes() {
    let volume = Some(Volume { size: "20Gi".to_owned(), class: Some("fast".to_owned()) });
    let (namespace, image) = ("rekindle".to_owned(), "rekindle:1".to_owned());
    let settings = Settings { namespace, image, creates_default: false, volume };
    let wanted = desired(&a_world([another("a"), a_configuration(KUBEADM)]), &settings);
    let claims: Vec<_> =
        wanted.objects.iter().filter(|it| it["kind"] == "PersistentVolumeClaim").collect();
    let [claim] = claims[..] else { panic!("{claims:?}") };
    assert_eq!(claim["spec"]["storageClassName"], "fast");
    let agent = wanted.objects.iter().find(|it| it["kind"] == "Deployment").unwrap();
    let volumes = agent["spec"]["template"]["spec"]["volumes"].as_array().unwrap();
    let state = volumes.iter().find(|volume| volume["name"] == "state").unwrap();
    assert_eq!(state["persistentVolumeClaim"]["claimName"], claim["metadata"]["name"]);
}

/// Each configuration's retention would delete the other's snapshots.
#[test]
fn rejects_second_configuration_with_same_snapshot_names() {
    let named =
        |name: &str| a_configuration(&KUBEADM.replace("name: etcd,", &format!("name: {name},")));
    let mut world = a_world([named("b")]);
    let first = wanted(&world);
    assert!(first.verdicts["b"].errors.is_empty(), "{:?}", first.verdicts["b"].errors);
    apply(&mut world, &first);
    world.configurations.push(Arc::new(named("a")));
    let then = wanted(&world);
    assert_eq!(then.objects, first.objects);
    let why = then.verdicts["a"].errors[0].to_string();
    assert!(why.contains("configuration b already writes snapshots"), "{why}");
}

/// The values last read from a Secret stay in use after it is deleted.
#[test]
fn deleted_secret_does_not_stop_backups() {
    let mut world = a_world([a_configuration(KUBEADM)]);
    let first = wanted(&world);
    apply(&mut world, &first);
    world.secrets.remove("s3");
    let then = wanted(&world);
    assert_eq!(then.objects, first.objects);
    assert!(then.verdicts["etcd"].partial_errors[0].to_string().contains("Secret s3 not found"));
}

/// Backups continue after a user saves an invalid configuration.
#[test]
fn invalid_update_keeps_last_valid_configuration() {
    let mut world = a_world([another("a"), another("b")]);
    let good = wanted(&world);
    apply(&mut world, &good);
    let mut bad = another("a");
    bad.spec.schedule = Some("61 * * * *".to_owned());
    world.configurations[0] = Arc::new(bad.clone());
    let then = wanted(&world);
    assert_eq!(then.objects, good.objects);
    let faults: Vec<_> = then.verdicts["a"].errors.iter().map(ToString::to_string).collect();
    assert!(faults[0].starts_with("spec.schedule: invalid schedule \"61 * * * *\""), "{faults:?}");
    assert!(then.verdicts["b"].errors.is_empty());
    // A configuration that was never valid is not passed to any agent.
    let fresh = wanted(&a_world([bad, another("b")]));
    assert_eq!(fresh.verdicts["a"].workload, None);
    assert_eq!(names(&fresh), ["Secret rekindle-fleet-0", "Deployment rekindle-fleet-0"]);
}

#[track_caller]
fn check_lacks(secret: Option<&[&str]>, want: &str) {
    let mut world = a_world([a_configuration(KUBEADM)]);
    world.secrets.remove("s3");
    world.secrets.extend(secret.map(|keys| a_secret("s3", keys)));
    let wanted = wanted(&world);
    let lacks: Vec<_> =
        wanted.verdicts["etcd"].partial_errors.iter().map(ToString::to_string).collect();
    assert_eq!(lacks, [want], "{:?}", wanted.verdicts["etcd"].errors);
    let jobs = &wanted.verdicts["etcd"].cluster["snapshots"];
    assert_eq!(jobs.as_array().unwrap().len(), 1, "the local copy is made");
}

#[test]
fn missing_storage_secret_does_not_block_local_backups() {
    let field = "spec.remoteStorage.s3.secretRef";
    check_lacks(
        None,
        &format!("{field}: Secret s3 not found in this namespace; create the Secret"),
    );
    let want = format!(
        "{field}: Secret s3 has no value for the key SECRET_KEY (keys found: ACCESS_KEY, key); add the key, or name another key in keys.SECRET_KEY"
    );
    check_lacks(Some(&["ACCESS_KEY", "key"]), &want);
    check_lacks(
        Some(&[]),
        &format!(
            "{field}: Secret s3 has no value for the key ACCESS_KEY (keys found: none); add the key"
        ),
    );
}

#[track_caller]
fn check_refused(change: impl FnOnce(&mut EtcdBackupConfiguration), want: &str) {
    let mut configuration = another("a");
    change(&mut configuration);
    let wanted = wanted(&a_world([configuration]));
    let verdict = &wanted.verdicts["a"];
    let faults: Vec<_> =
        verdict.errors.iter().chain(&verdict.partial_errors).map(ToString::to_string).collect();
    assert!(faults.iter().any(|fault| fault.contains(want)), "{faults:?}");
    assert!(wanted.objects.is_empty());
}

/// Checks that the CRD schema cannot express.
#[test]
fn rejects_hostile_values_and_names_the_field() {
    let metadata = "link-local and cloud metadata addresses are not allowed";
    check_refused(
        |it| it.spec.etcd.as_mut().unwrap().endpoints = vec!["http://2852039166:80".into()],
        metadata,
    );
    check_refused(
        |it| {
            let s3 = it.spec.remote_storage.as_mut().unwrap().s3.as_mut().unwrap();
            s3.endpoint = Some("http://[::ffff:169.254.169.254]".into());
        },
        metadata,
    );
    check_refused(|it| it.spec.schedule = Some("@every 0s".into()), "spec.schedule: ");
    let mars = |it: &mut EtcdBackupConfiguration| {
        it.spec.schedule = Some("@daily".into());
        it.spec.time_zone = Some("Mars/Olympus".into());
    };
    check_refused(mars, "spec.schedule: ");
    check_refused(|it| it.spec.schedule = Some("* * 31 2 *".into()), "spec.schedule: ");
}

/// A second bucket has its own copies and keys. Agents see the nodes' files only if the
/// configuration requests it.
#[test]
fn configures_additional_storage_and_host_files() {
    let mut configuration = a_configuration(KUBEADM);
    let mut first = configuration.spec.remote_storage.clone().unwrap().s3.unwrap();
    first.sse = Some("aws:kms".to_owned());
    first.storage_class = Some("STANDARD_IA".to_owned());
    let s3 =
        Some(S3 { bucket: "far".to_owned(), skip_tls_verify: true, ca_secret_ref: None, ..first });
    let far = FurtherStorage { name: "far".to_owned(), s3, ..FurtherStorage::default() };
    configuration.spec.more_remote_storage = vec![far];
    configuration.spec.host_files = Some(HostFiles::default());
    let wanted = wanted(&a_world([configuration]));
    let verdict = &wanted.verdicts["etcd"];
    assert!(verdict.errors.is_empty() && verdict.partial_errors.is_empty(), "{verdict:?}");
    let archive = &verdict.cluster["archives"][2];
    assert_eq!(archive["place"], "s3://far/prod/archive-etcd");
    assert_eq!(archive["store"]["skipTlsVerify"], true);
    assert_eq!(archive["store"]["sse"], "aws:kms");
    assert_eq!(archive["store"]["storageClass"], "STANDARD_IA");
    let key = archive["store"]["variables"]["AWS_ACCESS_KEY_ID"].as_str().unwrap();
    assert!(key.ends_with("etcd.far.ACCESS_KEY"), "{key}");
    assert_eq!(archive["hostFiles"]["paths"], json!(["/etc/kubernetes"]));
    let volumes = wanted.objects[1]["spec"]["template"]["spec"]["volumes"].to_string();
    assert!(
        volumes.contains(r#""hostPath":{"path":"/etc/kubernetes","type":"Directory"}"#),
        "{volumes}"
    );
}

#[test]
fn remote_snapshots_are_encrypted_unless_the_field_opts_out() {
    const KEY: &str = "age1c2v8jz95s0megt42hqwswmfy97tjg52atvx0m8flptye37v8x9hq4aq7qx";
    let verdict = |encryption: &str| {
        let yaml = KUBEADM.replace("unencrypted: true", encryption).replace("log: 3d, ", "");
        wanted(&a_world([a_configuration(&yaml)])).verdicts.remove("etcd").unwrap()
    };
    // Whether the local and the remote snapshots are encrypted.
    let encrypted = |encryption: &str| {
        let cluster = verdict(encryption).cluster;
        [0, 1].map(|job| cluster["snapshots"][job]["recipients"] == json!([KEY]))
    };
    assert_eq!(encrypted(&format!("recipients: [{KEY}]")), [false, true]);
    assert_eq!(encrypted(&format!("recipients: [{KEY}], snapshots: All")), [true, true]);
    assert_eq!(encrypted(&format!("recipients: [{KEY}], snapshots: None")), [false, false]);
    assert_eq!(verdict("recipients: [age1typo]").errors[0].field, "encryption.recipients");
    // `retention: {daily: 7}` keeps the default log window.
    assert_eq!(verdict("unencrypted: true").cluster["archives"][1]["prune"]["keep"]["log"], "7d");
}

/// The rules given to the Prometheus operator are the same as the tested rules.
#[test]
fn monitoring_has_the_rules_and_the_dashboard() {
    let (namespace, image) = ("rekindle".to_owned(), "rekindle:1".to_owned());
    let objects = monitoring(&Settings { namespace, image, creates_default: false, volume: None });
    let kinds: Vec<_> = objects.iter().map(|it| it["kind"].as_str().unwrap()).collect();
    assert_eq!(kinds, ["Service", "ConfigMap", "ServiceMonitor", "PrometheusRule"]);
    assert_eq!(objects[3]["spec"]["groups"][0]["name"], "rekindle");
    let charts = objects[1]["data"]["rekindle.json"].as_str().unwrap();
    let charts: Value = serde_json::from_str(charts).unwrap();
    assert_eq!(charts["title"], "Rekindle");
}

#[test]
fn only_the_discovery_container_sees_host_paths() {
    let mut configuration = a_configuration(KUBEADM);
    let paths = ["/opt/etcd/", "/opt/etcd/tls", "/etc/etcd"];
    configuration.spec.host_paths = paths.map(str::to_owned).into();
    configuration.spec.node_selector = [("role".to_owned(), "etcd".to_owned())].into();
    let mut world = a_world([configuration.clone()]);
    let first = wanted(&world);
    let pod = &first.objects[1]["spec"]["template"]["spec"];
    let mounts = |container: usize| -> Vec<&str> {
        let all = pod["containers"][container]["volumeMounts"].as_array().unwrap();
        all.iter().map(|mount| mount["mountPath"].as_str().unwrap()).collect()
    };
    let want = [
        "/run/rekindle-etcd",
        "/host/etc/etcd",
        "/host/etc/kubernetes/manifests",
        "/host/opt/etcd",
    ];
    assert_eq!(mounts(1), want);
    assert!(!mounts(0).iter().any(|path| path.contains("/opt") || path.contains("kubernetes")));
    assert!(pod["affinity"].to_string().contains(r#""values":["etcd"]"#), "{pod}");

    apply(&mut world, &first);
    configuration.spec.host_paths = vec!["/run".to_owned()];
    world.configurations = vec![Arc::new(configuration)];
    let then = wanted(&world);
    assert_eq!(then.verdicts["etcd"].errors[0].field, "hostPaths");
    assert_eq!(then.objects, first.objects, "the last valid paths stay in effect");
}

fn changed(name: &str, fields: &Value) -> EtcdBackupConfiguration {
    let mut object = json!(another(name));
    object["spec"].as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    serde_json::from_value(object).unwrap()
}

#[test]
fn only_clusters_with_the_same_pod_template_share_an_agent() {
    let own = json!({"podTemplate": {"serviceAccountName": "backup", "resources": {"limits": {"memory": "2Gi"}}}});
    let mut world = a_world([another("a"), another("b")]);
    let first = wanted(&world);
    apply(&mut world, &first);
    world.configurations[0] = Arc::new(changed("a", &own));
    let then = wanted(&world);
    assert_eq!(then.verdicts["b"].workload, first.verdicts["b"].workload);
    assert_eq!(then.objects[1], first.objects[1]);
    let pod = &then.objects[3]["spec"]["template"]["spec"];
    assert_eq!(pod["serviceAccountName"], "backup");
    assert_eq!(pod["containers"][0]["resources"], own["podTemplate"]["resources"]);
    for (template, want) in [
        (json!({"env": [{"name": "LD_PRELOAD"}]}), "is not allowed"),
        (json!({"tolerations": [{"keys": "a"}]}), "unknown field"),
        (json!({"labels": {"app.kubernetes.io/name": "x"}}), "is set by the operator"),
    ] {
        check_refused(|it| *it = changed("a", &json!({"podTemplate": template})), want);
    }
}

#[test]
fn secrets_of_charts_are_used_as_they_are() {
    let fields = json!({
        "etcd": {
            "endpoints": ["https://kv.db:2379"], "username": "root",
            "userSecretRef": {"name": "kv", "namespace": "db", "keys": {"password": "etcd-root-password"}},
            "caSecretRef": {"name": "certs"}, "tlsSecretRef": {"name": "client"},
        },
        "remoteStorage": {
            "s3": {"bucket": "own-identity", "singleWriter": true}, "gcs": {"bucket": "own-identity"},
            "azure": {"container": "shared", "secretRef": {"name": "azure"}},
        },
        "moreRemoteStorage": [{"name": "far", "azure": {"container": "own", "account": "backups"}}],
        "capture": {}, "encryption": {"unencrypted": true},
    });
    let mut world = a_world([changed("a", &fields)]);
    world.secrets.extend([
        a_secret("certs", &["ca.crt", "ca.key"]),
        a_secret("client", &["tls.crt", "tls.key"]),
        a_secret("azure", &["ACCOUNT", "SAS_TOKEN"]),
    ]);
    let error = wanted(&world).verdicts["a"].errors[0].to_string();
    assert!(error.contains("kubectl -n db create role"), "{error}");
    world.secrets.extend([a_secret("db/kv", &["etcd-root-password"])]);
    let wanted = wanted(&world);
    let verdict = &wanted.verdicts["a"];
    assert!(verdict.errors.is_empty() && verdict.partial_errors.is_empty(), "{verdict:?}");
    let files = data(&wanted.objects[0]);
    assert_eq!(files["a.etcd.password"], "db/kv-etcd-root-password");
    assert_eq!(files["a.etcd.ca.crt"], "certs-ca.crt");
    assert!(
        files["archives.json"].contains("singleWriter") && !format!("{files:?}").contains("ca.key")
    );
    let variables = |at: usize| &verdict.cluster["archives"][at]["store"]["variables"];
    assert!(variables(0).is_null() && variables(1).is_null());
    assert!(variables(2)["AZURE_STORAGE_SAS_TOKEN"].is_string());
    assert_eq!(variables(3)["AZURE_CLIENT_ID"], "${AZURE_CLIENT_ID}");
}
