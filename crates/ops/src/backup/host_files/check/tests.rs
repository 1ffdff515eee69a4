//! The check on the layouts that real clusters have.

use super::{ClusterFacts, Contents, Judgement, MemberIdentity, SavedHost, judge};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rekindle_archive::format::files::{FileEntry, FileKind, HostFilesBackup, Note};
use rekindle_protocol::host_files::GapKind::{
    self, FileMissing, HostNotSaved, KeyMismatch, OtherCa,
};
use rekindle_testkit::certs::{Ca, Leaf};
use rekindle_testkit::node::manifest;
use serde_json::json;
use std::collections::BTreeMap;
use std::fs;

const CA: &str = "/etc/kubernetes/pki/ca.crt";
const API_SERVER: &str = "/etc/kubernetes/manifests/kube-apiserver.yaml";
const ETCD: &str = "/etc/kubernetes/manifests/etcd.yaml";
const ROOT_CA_KEY: &str = "/registry/configmaps/kube-system/kube-root-ca.crt";

/// A backup without notes, as released versions write it.
#[derive(Clone)]
struct Files {
    host: &'static str,
    requested: Vec<&'static str>,
    entries: BTreeMap<String, FileKind>,
    notes: Vec<Note<'static>>,
}

impl Files {
    fn new(host: &'static str, requested: &'static str) -> Self {
        let entries = [(requested.to_owned(), FileKind::Directory)].into();
        Self { host, requested: vec![requested], entries, notes: Vec::new() }
    }

    fn with(mut self, path: &str, text: &str) -> Self {
        self.entries.insert(path.to_owned(), FileKind::File(text.into()));
        self
    }

    fn without(mut self, path: &str) -> Self {
        self.entries.remove(path).unwrap();
        self
    }

    fn with_pod(self, path: &str, command: &str) -> Self {
        let command: Vec<_> = command.split(' ').map(str::to_owned).collect();
        let mounts = [("/etc/kubernetes", "/etc/kubernetes"), ("/srv/k8s", "/extra")];
        self.with(path, &manifest(&command[0], &command, &mounts))
    }

    fn saved(&self) -> SavedHost {
        let entry = |(path, kind): (&String, &FileKind)| FileEntry {
            path: path.clone(),
            mode: 0o600,
            uid: 0,
            gid: 0,
            kind: kind.clone(),
        };
        let mut backup = HostFilesBackup {
            host: self.host.to_owned(),
            requested: self.requested.iter().map(ToString::to_string).collect(),
            skipped: Vec::new(),
            entries: self.entries.iter().map(entry).collect(),
        };
        self.notes.iter().for_each(|note| backup.add_note(*note));
        SavedHost { name: self.host.to_owned(), contents: backup.into() }
    }
}

/// A cluster whose CA's key is elsewhere.
struct Site {
    ca: Ca,
    facts: ClusterFacts,
}

impl Site {
    /// Member `mN` has the address `10.0.0.N`.
    fn new(members: u8) -> Self {
        let member = |number| MemberIdentity {
            name: format!("m{number}"),
            peer_urls: vec![format!("https://10.0.0.{number}:2380")],
        };
        let members = (1..=members).map(member).collect();
        let facts =
            ClusterFacts { members, values: Some(BTreeMap::new()), ..ClusterFacts::default() };
        let mut this = Self { ca: Ca::new("kubernetes"), facts };
        this.publish(&pem(&this.ca));
        this
    }

    fn publish(&mut self, bundle: &str) {
        let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"ca.crt": bundle}});
        self.put(ROOT_CA_KEY, &map.to_string());
    }

    fn put(&mut self, key: &str, value: &str) {
        self.facts.values.as_mut().unwrap().insert(key.to_owned(), value.into());
    }

    /// A new certificate and its key.
    fn issue(&self) -> [String; 2] {
        let files = self.ca.issue("issued", &Leaf::server());
        [files.cert, files.key].map(|path| fs::read_to_string(path).unwrap())
    }

    /// A control-plane node without etcd, of which only `/etc/kubernetes` is saved.
    fn api_node(&self, host: &'static str) -> Files {
        let [certificate, key] = self.issue();
        let command = format!(
            "kube-apiserver --client-ca-file={CA} --tls-cert-file=/etc/kubernetes/pki/a.crt \
             --tls-private-key-file=/etc/kubernetes/pki/b.key --audit-log-path=/extra/audit"
        );
        let manager =
            format!("kube-controller-manager --root-ca-file={CA} --cluster-signing-key-file=");
        let renewed = "/var/lib/kubelet/pki/kubelet-client-current.pem";
        Files::new(host, "/etc/kubernetes")
            .with_pod(API_SERVER, &command)
            .with_pod("/etc/kubernetes/manifests/kube-controller-manager.yaml", &manager)
            .with(CA, &pem(&self.ca))
            .with("/etc/kubernetes/pki/a.crt", &certificate)
            .with("/etc/kubernetes/pki/b.key", &key)
            .with(
                "/etc/kubernetes/kubelet.conf",
                &format!("users: [{{user: {{client-key: {renewed}}}}}]"),
            )
    }

    fn node(&self, host: &'static str, member: &str, address: &str) -> Files {
        let etcd =
            format!("etcd --name={member} --initial-advertise-peer-urls=https://{address}:2380");
        self.api_node(host).with_pod(ETCD, &etcd)
    }

    fn judge(&self, hosts: &[&Files]) -> Judgement {
        judge(&hosts.iter().map(|files| files.saved()).collect::<Vec<_>>(), &self.facts, None)
    }

    /// Checks the kind of each gap, and its file or else its host.
    #[track_caller]
    fn check(&self, hosts: &[&Files], want: &[(GapKind, &str)]) {
        let gaps = self.judge(hosts).gaps;
        let found: Vec<_> =
            gaps.iter().map(|it| (it.kind, it.path.as_deref().unwrap_or(&it.host))).collect();
        assert_eq!(found, want, "{gaps:#?}");
        assert!(gaps.iter().zip(want).all(|(gap, (_, name))| gap.message.contains(name)));
    }
}

fn pem(ca: &Ca) -> String {
    fs::read_to_string(ca.path()).unwrap()
}

#[test]
fn a_host_belongs_to_the_member_that_its_settings_describe() {
    let site = Site::new(2);
    let (one, two) = (site.node("a", "m1", "10.0.0.1"), site.node("b", "m2", "10.0.0.2"));
    assert_eq!(site.judge(&[&one, &two]), Judgement::default());
    let missing = [(HostNotSaved, "m2 (10.0.0.2)")];
    site.check(&[&one], &missing);
    // A replaced member had the same name or the same address. Its old files do not count.
    for old in [site.node("m2", "m2", "10.0.0.9"), site.node("old", "m9", "10.0.0.2")] {
        let old = old.without(CA);
        site.check(&[&old, &one], &missing);
        site.check(&[&old, &one, &two], &[]);
    }
    let renamed = Files { host: "former", ..two.clone().without(CA) };
    site.check(&[&renamed, &one, &two], &[]);
}

#[test]
fn hosts_that_show_no_member_are_a_gap_only_if_they_are_too_few() {
    let site = Site::new(2);
    let [a, b, named] = ["a", "b", "m1.example.com"].map(|host| Files::new(host, "/etc/etcd"));
    site.check(&[&a, &b], &[]);
    assert!(site.judge(&[&a, &b]).not_checked[0].contains("m1"));
    site.check(&[&named], &[(HostNotSaved, "m2 (10.0.0.2)")]);
    let noted = |files: &Files, note| Files { notes: vec![note], ..files.clone() };
    let member = Note::Member { name: "m2", peer_urls: "https://10.0.0.2:2380" };
    site.check(&[&named, &noted(&b, member)], &[]);
    site.check(&[&named, &noted(&b, Note::NoMember)], &[(HostNotSaved, "m2 (10.0.0.2)")]);
    let locked = |name: &str| SavedHost { name: name.to_owned(), contents: Contents::Locked };
    assert_eq!(judge(&[locked("a"), locked("b")], &site.facts, None).gaps, []);
    assert_eq!(judge(&[locked("a")], &site.facts, None).gaps.len(), 2);
}

#[test]
fn an_external_etcd_and_its_control_plane_are_both_checked() {
    let mut site = Site::new(1);
    let etcd = Files::new("db", "/etc/etcd")
        .with(
            "/etc/systemd/system/etcd.service",
            "[Service]\nExecStart=/usr/bin/etcd --name=wrong\n",
        )
        .with(
            "/etc/systemd/system/etcd.service.d/a.conf",
            "EnvironmentFile=/etc/etcd/env\nEnvironmentFile=-/none\nExecStart=\n\
             ExecStart=/usr/bin/etcd \\\n  --name ${NAME} $MORE\n",
        )
        .with(
            "/etc/etcd/env",
            "NAME=m1\nMORE='--trusted-ca-file=/opt/ca'\nETCD_PEER_CRL_FILE=/opt/crl",
        )
        .with("/opt/ca", "")
        .with("/opt/crl", "");
    let api = site.api_node("cp1");
    site.check(&[&etcd], &[]);
    assert_eq!(site.judge(&[&etcd, &api]), Judgement::default());
    for path in ["/opt/ca", "/opt/crl"] {
        site.check(&[&etcd.clone().without(path), &api], &[(FileMissing, path)]);
    }
    let retired = site.api_node("cp0").without(CA);
    site.check(&[&retired, &etcd, &api], &[(FileMissing, CA)]);
    site.put("/registry/minions/cp1", "");
    site.check(&[&retired, &etcd, &api], &[]);
}

#[test]
fn files_are_needed_through_mounts_and_through_other_files() {
    let site = Site::new(1);
    let command = "kube-apiserver --admission-control-config-file /extra/admission.yaml \
                   --oidc-ca-file=/in/the/image.crt --authentication-config=/extra/auth.yaml";
    let kubeconfig = "current-context: a\ncontexts: [{name: a, context: {user: u}}]\n\
                      users: [{name: u, user: {tokenFile: token}}, {name: v, user: {tokenFile: unused}}]";
    let files = [
        ("/srv/k8s/admission.yaml", "kind: AdmissionConfiguration\nplugins: [{path: policy.yaml}]"),
        ("/srv/k8s/policy.yaml", "imagePolicy: {kubeConfigFile: /extra/hook/config}"),
        ("/srv/k8s/hook/config", kubeconfig),
        ("/srv/k8s/hook/token", ""),
        ("/srv/k8s/auth.yaml", "anonymous: {conditions: [{path: /livez}]}\nextra: [{key: a.io/b}]"),
    ];
    let node = site.node("a", "m1", "10.0.0.1").with_pod(API_SERVER, command);
    let node = files.iter().fold(node, |node, (path, text)| node.with(path, text));
    site.check(&[&node], &[]);
    for (path, _) in files {
        site.check(&[&node.clone().without(path)], &[(FileMissing, path)]);
    }
    // Released versions save a requested file under its real path, without the links above it. A rebuild
    // could not put it back.
    let mut linked = node.without("/srv/k8s/auth.yaml").with("/data/k8s/auth.yaml", "");
    linked.requested.push("/srv/k8s/auth.yaml");
    site.check(&[&linked], &[(FileMissing, "/srv/k8s/auth.yaml")]);
}

#[test]
fn each_key_must_match_its_certificate() {
    let site = Site::new(1);
    let node = site.node("a", "m1", "10.0.0.1");
    let ([certificate, key], [_, other_key]) = (site.issue(), site.issue());
    let named = "/etc/kubernetes/pki/b.key";
    for text in [&other_key, ""] {
        site.check(&[&node.clone().with(named, text)], &[(KeyMismatch, named)]);
    }
    let beside = |directory: &str, key: &str| {
        let bundle = pem(&site.ca) + &certificate;
        let node = node.clone().with(&format!("/etc/kubernetes/{directory}/x.crt"), &bundle);
        node.with(&format!("/etc/kubernetes/{directory}/x.key"), key)
    };
    site.check(&[&beside("pki", &key)], &[]);
    site.check(&[&beside("pki", &other_key)], &[(KeyMismatch, "/etc/kubernetes/pki/x.key")]);
    site.check(&[&beside("pki.old", &other_key)], &[]);
    let admin = |key: &str| {
        let [certificate, key] = [&*certificate, key].map(|text| STANDARD.encode(text));
        let user = json!({"client-certificate-data": certificate, "client-key-data": key});
        node.clone()
            .with("/etc/kubernetes/admin.conf", &json!({"users": [{"user": user}]}).to_string())
    };
    site.check(&[&admin(&key)], &[]);
    site.check(&[&admin(&other_key)], &[(KeyMismatch, "/etc/kubernetes/admin.conf")]);
}

#[test]
fn the_ca_must_be_among_those_in_the_data() {
    let mut site = Site::new(1);
    let node = site.node("a", "m1", "10.0.0.1");
    let (own, other) = (pem(&site.ca), pem(&Ca::new("kubernetes")));
    site.check(&[&node.clone().with(CA, &other)], &[(OtherCa, CA)]);
    site.check(&[&node.clone().with(CA, &format!("{other}{own}"))], &[]);
    site.publish(&format!("{other}{own}"));
    site.check(&[&node], &[]);
    site.put(ROOT_CA_KEY, "k8s:enc:kms:v2:vault:secret");
    let judgement = site.judge(&[&node]);
    assert_eq!((judgement.gaps.len(), judgement.not_checked.len()), (0, 1));
}
