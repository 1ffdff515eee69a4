use super::*;
use rekindle_protocol::failure_kind::FailureKind;
use serde_json::{Value, json};

/// The shape of Bitnami's chart: the image's entry point, with all settings in variables.
const BITNAMI: &str = r#"
image: docker.io/bitnami/etcd:3.5.21-debian-12-r5
readinessProbe: {exec: {command: [/opt/bitnami/scripts/etcd/healthcheck.sh]}}
volumeMounts: [{name: data, mountPath: /bitnami/etcd}]
env:
- {name: MY_POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
- {name: MY_POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
- {name: ETCD_NAME, value: "$(MY_POD_NAME)"}
- {name: ETCD_DISASTER_RECOVERY, value: "no"}
- {name: ETCD_ADVERTISE_CLIENT_URLS, value: "http://kv.db:2379,http://$(MY_POD_NAME).peers:2379"}
- {name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: "http://$(MY_POD_NAME).peers:2380"}
- name: ETCD_INITIAL_CLUSTER
  value: "kv-0=http://kv-0.peers:2380,kv-1=http://kv-1.peers:2380,kv-2=http://kv-2.peers:2380,"
"#;

/// The shape of kamaji-etcd: flags in the command, TLS, and data at the root of the volume.
const KAMAJI: &str = r#"
image: quay.io/coreos/etcd:v3.5.6
volumeMounts: [{name: data, mountPath: /var/run/etcd}]
command:
- etcd
- --data-dir=/var/run/etcd
- --name=$(POD)
- --initial-cluster=kv-0=https://kv-0.kv.db:2380,kv-1=https://kv-1.kv.db:2380,kv-2=https://kv-2.kv.db:2380
- --initial-advertise-peer-urls=https://$(POD).kv.$(SPACE):2380
- --advertise-client-urls=https://$(POD).kv.$(SPACE):2379
- --listen-client-urls=https://0.0.0.0:2379
- --quota-backend-bytes=8589934592
env:
- {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
- {name: SPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
"#;

/// The shape of etcd's Kubernetes guide: a service name from an annotation, and a WAL directory.
const GUIDE: &str = r#"
image: registry.example:5000/etcd:v3.6.1@sha256:00
volumeMounts: [{name: data, mountPath: /data}]
command: [/usr/local/bin/etcd]
args:
- --name=$(HOSTNAME)
- --data-dir=/data
- --wal-dir=/data/wal
- --advertise-client-urls=$(SCHEME)://$(HOSTNAME).$(SERVICE):2379
- --initial-advertise-peer-urls=$(SCHEME)://$(HOSTNAME).$(SERVICE):2380
env:
- {name: HOSTNAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
- {name: SERVICE, valueFrom: {fieldRef: {fieldPath: "metadata.annotations['service']"}}}
- {name: SCHEME, value: http}
"#;

const PLAIN: &str = "--name $HOSTNAME --initial-advertise-peer-urls http://${HOSTNAME}.peers:2380";

/// The input of [`resolve`], as JSON.
struct Case {
    set: Value,
    pods: Vec<core::Pod>,
    overrides: Value,
    /// Sets `ownerPaused` and `allowPreStopHook`.
    is_allowed: bool,
}

impl Case {
    /// Three replicas of a container.
    fn new(container: &str) -> Self {
        let mut container: Value = serde_saphyr::from_str(container).unwrap();
        container["name"] = json!("etcd");
        let template = json!({
            "metadata": {"annotations": {"service": "peers"}},
            "spec": {"containers": [container]},
        });
        let claims = json!([{"metadata": {"name": "data"}}, {"metadata": {"name": "log"}}]);
        let spec = json!({
            "replicas": 3, "selector": {}, "template": template, "volumeClaimTemplates": claims,
        });
        let set = json!({"metadata": {"name": "kv", "namespace": "db"}, "spec": spec});
        Self { set, pods: Vec::new(), overrides: json!({}), is_allowed: false }
    }

    /// The default rendering of a chart.
    fn chart(name: &str) -> Self {
        let path = format!("{}/tests/charts/{name}.yaml", env!("CARGO_MANIFEST_DIR"));
        let set = serde_saphyr::from_str(&std::fs::read_to_string(path).unwrap()).unwrap();
        Self { set, ..Self::new(KAMAJI) }
    }

    fn script(script: &str) -> Self {
        Self::new("volumeMounts: [{name: data, mountPath: /data}]")
            .container("command", json!(["/bin/sh", "-ec", script]))
            .env(json!({"name": "ETCD_DATA_DIR", "value": "/data/etcd/"}))
            .env(json!({"name": "IP", "valueFrom": {"fieldRef": {"fieldPath": "status.podIP"}}}))
    }

    fn flags(flags: &str) -> Self {
        Self::script(&format!("exec etcd {PLAIN} {flags}"))
    }

    fn spec(mut self, field: &str, value: Value) -> Self {
        self.set["spec"][field] = value;
        self
    }

    fn container(mut self, field: &str, value: Value) -> Self {
        self.set["spec"]["template"]["spec"]["containers"][0][field] = value;
        self
    }

    fn env(self, variable: Value) -> Self {
        let env = &self.set["spec"]["template"]["spec"]["containers"][0]["env"];
        let env = env.as_array().into_iter().flatten().cloned().chain([variable]).collect();
        self.container("env", env)
    }

    fn var(self, name: &str, value: &str) -> Self {
        self.env(json!({"name": name, "value": value}))
    }

    fn members(mut self, names: &[&str]) -> Self {
        let member = |name: &&str| json!({"name": name, "peerURLs": [format!("http://{name}:1")]});
        self.overrides["members"] = names.iter().map(member).collect();
        self
    }

    /// Adds an existing pod that has the template of `from`.
    fn pod(mut self, name: &str, from: &Self) -> Self {
        let pod = json!({"metadata": {"name": name}, "spec": from.set["spec"]["template"]["spec"]});
        self.pods.push(serde_json::from_value(pod).unwrap());
        self
    }

    fn resolve(&self) -> Result<Target, Refusal> {
        let set: StatefulSet = serde_json::from_value(self.set.clone()).unwrap();
        let spec = json!({
            "statefulSet": {"name": "kv"},
            "source": {"configuration": "prod"},
            "overrides": self.overrides,
            "ownerPaused": self.is_allowed,
            "allowPreStopHook": self.is_allowed,
        });
        let map = json!({"metadata": {}, "data": {"WAL_DIR": "/data/log", "domain": "mapped"}});
        let map: ConfigMap = serde_json::from_value(map).unwrap();
        let names = referenced_config_maps(&set).into_iter().filter(|name| name == "settings");
        let sources = EnvSources { config_maps: names.map(|name| (name, map.clone())).collect() };
        resolve(&set, &self.pods, &serde_json::from_value(spec).unwrap(), &sources)
    }
}

/// The number of members, then the last member and its directories.
fn summary(target: &Target) -> String {
    let last = target.members.last().unwrap();
    let by_address = format!("{}://IP:{}", last.client_scheme, last.client_port);
    let client = last.client_url.as_ref().unwrap_or(&by_address);
    let (count, peers) = (target.members.len(), last.peer_urls.join(","));
    let wal = target.wal_dir.as_deref().unwrap_or("-");
    format!("{count} {} {} {peers} {client} {} {wal}", last.pod, last.name, target.data_dir)
}

#[test]
fn resolves_members() {
    let index =
        json!({"fieldRef": {"fieldPath": "metadata.labels['apps.kubernetes.io/pod-index']"}});
    let domain = json!({"configMapKeyRef": {"name": "settings", "key": "domain"}});
    let bitnami = "kv-2 kv-2 http://kv-2.peers:2380 http://kv-2.peers:2379 /bitnami/etcd/data -";
    let cases = [
        (Case::new(BITNAMI), &*format!("3 {bitnami}")),
        (Case::new(BITNAMI).spec("replicas", json!(0)), &*format!("3 {bitnami}")),
        (
            Case::new(BITNAMI).var("ETCD_INITIAL_CLUSTER", "").spec("replicas", json!(0)),
            "1 kv-0 kv-0 http://kv-0.peers:2380 http://kv.db:2379 /bitnami/etcd/data -",
        ),
        (
            Case::new(KAMAJI),
            "3 kv-2 kv-2 https://kv-2.kv.db:2380 https://kv-2.kv.db:2379 /var/run/etcd -",
        ),
        (
            Case::new(GUIDE).spec("ordinals", json!({"start": 5})),
            "3 kv-7 kv-7 http://kv-7.peers:2380 http://kv-7.peers:2379 /data /data/wal",
        ),
        (
            Case::flags("-advertise-client-urls https://$IP:12379,https://127.0.0.1:1"),
            "3 kv-2 kv-2 http://kv-2.peers:2380 https://IP:12379 /data/etcd -",
        ),
        (
            Case::script(
                "chown etcd /data\nN=m$I\netcd -name=$N --initial-cluster m0=a,m1=b,m2=c \\\n\
                 --initial-advertise-peer-urls \"http://$N.$D:1\" --force-new-cluster=false",
            )
            .env(json!({"name": "I", "valueFrom": index}))
            .env(json!({"name": "D", "valueFrom": domain}))
            .container(
                "envFrom",
                json!([{"prefix": "ETCD_", "configMapRef": {"name": "settings"}}]),
            ),
            "3 kv-2 m2 http://m2.mapped:1 http://IP:2379 /data/etcd /data/log",
        ),
        (
            Case::flags("--name $IP").members(&["a", "b", "c"]),
            "3 kv-2 c http://c:1 http://IP:2379 /data/etcd -",
        ),
    ]
    .map(|(case, expected)| (case, expected.to_owned()));
    for (case, expected) in cases {
        assert_eq!(case.resolve().as_ref().map(summary), Ok(expected));
    }
}

#[test]
fn refuses_with_a_remedy() {
    let secret = json!({"secretKeyRef": {"name": "private", "key": "name"}});
    let hook = json!({"preStop": {"exec": {"command": ["/opt/bitnami/scripts/etcd/prestop.sh"]}}});
    let (members, bitnami) = ("member in spec.overrides.members", || Case::new(BITNAMI));
    let cases = [
        (Case::flags("--initial-advertise-peer-urls http://$IP:2380"), members),
        (Case::flags("--name `hostname`"), members),
        (Case::flags("--config-file /etc/etcd.yaml"), members),
        (Case::flags("$MORE"), members),
        (Case::script(&format!(". /etc/settings; etcd {PLAIN}")), members),
        (Case::script("/start.sh").members(&["a", "b", "c"]), "with spec.overrides.dataDir"),
        (bitnami().env(json!({"name": "ETCD_NAME", "valueFrom": secret})), members),
        (bitnami().var("ETCD_NAME", "$(UNDEFINED)"), members),
        (bitnami().spec("replicas", json!(5)), "initial cluster lists 3"),
        (bitnami().var("ETCD_NAME", "other"), "not in the initial cluster"),
        (bitnami().members(&["kv-1", "kv-0", "kv-2"]), "in the order of the pods"),
        (bitnami().members(&["kv-0"]), "has 3 replicas"),
        (Case::flags("--name same"), "duplicate member name"),
        (Case::flags("--initial-advertise-peer-urls http://kv:2380"), "duplicate peer URL"),
        (Case::flags("--data-dir /database"), "not on a volumeClaimTemplate"),
        (Case::flags("--wal-dir /wal"), "spec.overrides.walDir"),
        (Case::flags("--data-dir /data/../tmp"), "spec.overrides.dataDir"),
        (Case::flags("--data-dir /data/$HOSTNAME"), "differ in their dataDir"),
        (Case::flags("--force-new-cluster"), "ETCD_FORCE_NEW_CLUSTER would undo"),
        (Case::flags("").var("ETCD_FORCE_NEW_CLUSTER", "1"), "ETCD_FORCE_NEW_CLUSTER would undo"),
        (bitnami().var("ETCD_DISASTER_RECOVERY", "yes"), "disasterRecovery.enabled"),
        (bitnami().var("ETCD_START_FROM_SNAPSHOT", "True"), "startFromSnapshot.enabled"),
        (bitnami().container("lifecycle", hook), "removeMemberOnContainerTermination"),
        (bitnami().container("envFrom", json!([{"configMapRef": {"name": "x"}}])), "ConfigMap x"),
        (
            bitnami().spec("persistentVolumeClaimRetentionPolicy", json!({"whenScaled": "Delete"})),
            "whenScaled to Retain",
        ),
        (Case::flags("").spec("replicas", json!(i32::MAX)), "too many members"),
    ];
    for (case, expected) in cases {
        let Refusal { kind, message: refusal } = case.resolve().expect_err(expected);
        assert!(refusal.contains(expected), "{expected}: {refusal}");
        let names_immutable_field = refusal.contains("spec.overrides");
        assert_eq!(kind == FailureKind::NeedsOverrides, names_immutable_field, "{refusal}");
        assert_eq!(
            refusal.contains("create a new EtcdRestore"),
            names_immutable_field,
            "{refusal}"
        );
    }
}

#[test]
fn refuses_pods_that_still_have_a_member_removing_hook() {
    let hooked = |command: &str| {
        let hook = json!({"preStop": {"exec": {"command": ["sh", "-c", command]}}});
        Case::new(BITNAMI).container("lifecycle", hook)
    };
    let (new, old) = (|| Case::new(BITNAMI), hooked("/opt/bitnami/scripts/etcd/prestop.sh"));
    for old in [&old, &hooked("etcdctl member remove $ID")] {
        let case = new().pod("kv-0", old).pod("kv-1", old).pod("kv-2", &new());
        let refusal = case.resolve().unwrap_err().message;
        assert!(refusal.contains("`kubectl -n db delete pod kv-1`"), "{refusal}");
    }
    let disabled = hooked("prestop.sh").var("ETCD_DISABLE_PRESTOP", "yes");
    for harmless in [&new(), &hooked("sleep 5"), &disabled] {
        new().pod("kv-0", harmless).resolve().unwrap();
    }
    let single = new().var("ETCD_INITIAL_CLUSTER", "").spec("replicas", json!(1));
    single.pod("kv-0", &old).resolve().unwrap();
    // The template's variable does not reach a pod that already exists.
    disabled.pod("kv-0", &old).resolve().unwrap_err();
}

#[test]
fn warns_if_the_user_is_unknown() {
    let warns = |case: &Case| case.resolve().unwrap().warnings.concat().contains("overrides.user");
    let mut case = Case::new(KAMAJI);
    assert!(warns(&case));
    case.overrides["user"] = json!(0);
    assert!(!warns(&case));
    assert!(!warns(&Case::new(KAMAJI).container("securityContext", json!({"runAsUser": 1}))));
    assert!(!warns(&Case::new(BITNAMI)));
}

#[test]
fn overrides_replace_a_configuration_file() {
    let mut case = Case::flags("--config-file /etc/etcd.yaml").members(&["a", "b", "c"]);
    case.overrides["dataDir"] = json!("/data/other");
    let target = case.resolve().unwrap();
    assert_eq!(summary(&target), "3 kv-2 c http://c:1 http://IP:2379 /data/other -");
    assert!(target.warnings.concat().contains("Not all settings were checked"));
}

#[test]
fn resolves_volumes() {
    let mounts = json!([
        {"name": "data", "mountPath": "/data/", "subPathExpr": "$(HOSTNAME)"},
        {"name": "log", "mountPath": "/data/wal", "subPath": "etcd"},
    ]);
    let target = Case::new(GUIDE).container("volumeMounts", mounts).resolve().unwrap();
    let volumes = target.members[1].volumes.iter();
    let volumes: Vec<_> = volumes.map(|mount| (&*mount.claim, mount.sub_path.as_deref())).collect();
    assert_eq!(volumes, [("data-kv-1", Some("kv-1")), ("log-kv-1", Some("etcd"))]);
    assert_eq!(Case::new(GUIDE).resolve().unwrap().members[0].volumes.len(), 1);
}

#[test]
fn resolves_owner_version_and_quota() {
    let owner = |case: &Case| case.resolve().map(|target| (target.user, target.group)).unwrap();
    let mut case = Case::new(BITNAMI);
    assert_eq!(owner(&case), (Some(1001), None));
    case.set["spec"]["template"]["spec"]["securityContext"] =
        json!({"runAsUser": 1, "runAsGroup": 2});
    let mut case = case.container("securityContext", json!({"runAsUser": 3}));
    assert_eq!(owner(&case), (Some(3), Some(2)));
    case.overrides["user"] = json!(4);
    assert_eq!(owner(&case), (Some(4), Some(2)));
    for (container, version) in [(BITNAMI, "3.5.21"), (KAMAJI, "3.5.6"), (GUIDE, "3.6.1")] {
        assert_eq!(Case::new(container).resolve().unwrap().etcd_version.as_deref(), Some(version));
    }
    assert_eq!(Case::new(KAMAJI).resolve().unwrap().quota_bytes, Some(8 << 30));
}

#[test]
fn refuses_a_controller_that_is_not_paused() {
    let mut case = Case::new(BITNAMI);
    case.set["metadata"]["ownerReferences"] = json!([{
        "apiVersion": "operator.etcd.io/v1alpha1", "kind": "EtcdCluster", "name": "kv", "uid": "1",
        "controller": true,
    }]);
    let refusal = case.resolve().unwrap_err().message;
    assert!(refusal.contains("Deployment to 0, and set spec.ownerPaused to true"), "{refusal}");
    case.is_allowed = true;
    case.resolve().unwrap();
}

#[test]
fn resolves_the_default_rendering_of_each_chart() {
    for (chart, data_dir, user, quota) in [
        ("bitnami-10", "/bitnami/etcd/data", Some(1001), None),
        ("bitnami-11", "/bitnami/etcd/data", Some(1001), None),
        ("bitnami-12", "/bitnami/etcd/data", Some(1001), None),
        ("apisix", "/bitnami/etcd/data", Some(1001), None),
        ("milvus", "/bitnami/etcd/data", Some(1001), Some(4 << 30)),
        ("kamaji", "/var/run/etcd", None, Some(8 << 30)),
    ] {
        let mut case = Case::chart(chart);
        // Both have a preStop hook. Only Milvus's is empty.
        if ["bitnami-10", "milvus"].contains(&chart) {
            assert!(
                case.resolve().unwrap_err().message.contains("set spec.allowPreStopHook to true")
            );
            case.is_allowed = true;
        }
        let target = case.resolve().unwrap_or_else(|refusal| panic!("{chart}: {refusal:?}"));
        let names: Vec<_> = target.members.iter().map(|member| &*member.name).collect();
        assert_eq!(names, ["kv-0", "kv-1", "kv-2"], "{chart}");
        assert_eq!((&*target.data_dir, target.user, target.quota_bytes), (data_dir, user, quota));
        assert!(target.members.iter().all(|member| member.client_url.is_some()), "{chart}");
        assert!(!target.warnings.concat().contains("Not all settings"), "{chart}");
        let token = if chart == "kamaji" { "kamaji" } else { "etcd-cluster-k8s" };
        assert_eq!(target.empty_start, EmptyStart::Token(token.to_owned()), "{chart}");
    }
}

#[test]
fn a_filled_configuration_directory_needs_overrides_but_keeps_the_quota() {
    let mut mapped = Case::chart("bitnami-12").var("ETCD_QUOTA_BACKEND_BYTES", "5000");
    let mut initialized = Case::chart("bitnami-12").var("ETCD_QUOTA_BACKEND_BYTES", "5000");
    mapped.set["spec"]["template"]["spec"]["volumes"][0] =
        json!({"name": "empty-dir", "configMap": {"name": "x"}});
    initialized.set["spec"]["template"]["spec"]["initContainers"] =
        json!([{"name": "write", "volumeMounts": [{"name": "empty-dir", "mountPath": "/out"}]}]);
    for case in [mapped, initialized] {
        assert_eq!(case.resolve().unwrap_err().kind, FailureKind::NeedsOverrides);
        let mut case = case.members(&["kv-0", "kv-1", "kv-2"]);
        case.overrides["dataDir"] = json!("/bitnami/etcd/data");
        assert_eq!(case.resolve().unwrap().quota_bytes, Some(5000));
    }
}

#[test]
fn forces_no_user_that_the_platform_chooses() {
    let adapted =
        Case::chart("bitnami-12").container("securityContext", json!({"runAsNonRoot": true}));
    let admitted =
        Case::new(KAMAJI).container("securityContext", json!({"runAsUser": 1_000_650_000}));
    for case in [adapted, Case::new(KAMAJI).pod("kv-0", &admitted)] {
        let target = case.resolve().unwrap();
        assert_eq!((target.user, target.is_user_assigned), (None, true));
    }
}

#[test]
fn the_token_counts_only_if_it_gives_the_restored_members_their_ids() {
    let secret = json!({"secretKeyRef": {"name": "private", "key": "token"}});
    let hidden = || {
        Case::new(BITNAMI).env(json!({"name": "ETCD_INITIAL_CLUSTER_TOKEN", "valueFrom": secret}))
    };
    let with = |name, value| Case::new(BITNAMI).var(name, value);
    for (case, expected) in [
        (Case::new(BITNAMI), EmptyStart::Token("etcd-cluster".to_owned())),
        (hidden(), EmptyStart::Unknown),
        (hidden().var("ETCD_INITIAL_CLUSTER_STATE", "existing"), EmptyStart::Joins),
        (with("ETCD_INITIAL_CLUSTER_TOKEN", "$(MY_POD_NAME)"), EmptyStart::Unknown),
        (with("ETCD_INITIAL_CLUSTER", ""), EmptyStart::Unknown),
        (with("ETCD_DISCOVERY_SRV", "peers"), EmptyStart::Unknown),
        (Case::new(BITNAMI).members(&["kv-0", "kv-1", "kv-2"]), EmptyStart::Unknown),
    ] {
        assert_eq!(case.resolve().unwrap().empty_start, expected);
    }
}
