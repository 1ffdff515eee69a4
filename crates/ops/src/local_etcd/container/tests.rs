//! The files of a real kubeadm node, on which a scheduled pod imitates etcd's static pod. The
//! agent's mount table and the runtime files are shortened.

use super::*;
use serde_json::{Value, json};
use std::os::unix::fs::{PermissionsExt, symlink};

const TABLE: &str = include_str!("recorded/mountinfo.txt");
const MANIFEST: &str = include_str!("recorded/etcd.yaml");
const MEMBER: &str = include_str!("recorded/static-pod.json");
const LOOK_ALIKE: &str = include_str!("recorded/look-alike.json");
const PROGRAM: &str = "usr/local/bin/etcd";

struct Container {
    id: String,
    spec: Value,
}

impl Container {
    fn recorded(text: &str) -> Self {
        let spec: Value = serde_json::from_str(text).unwrap();
        let id = spec["linux"]["cgroupsPath"].as_str().unwrap().rsplit('/').next().unwrap();
        Self { id: id.to_owned(), spec }
    }

    fn root(&self) -> String {
        format!("{}/{}/rootfs", BUNDLE_DIRECTORIES[0], self.id)
    }

    fn with_cgroup(mut self, path: &str) -> Self {
        self.spec["linux"]["cgroupsPath"] = json!(path);
        self
    }
}

struct Node(tempfile::TempDir);

impl Node {
    fn with(containers: &[&Container]) -> Self {
        let node = Self(tempfile::tempdir().unwrap());
        node.write(MOUNT_TABLE, TABLE);
        for container in containers {
            node.add(&container.root(), &container.spec);
        }
        node
    }

    fn add(&self, root: &str, spec: &Value) {
        self.write(&format!("{root}/{PROGRAM}"), "");
        self.write(&root.replace("rootfs", "config.json"), &spec.to_string());
    }

    fn path(&self, path: &str) -> PathBuf {
        self.0.path().join(&path[1..])
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.path(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, text).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    fn find(&self) -> Result<PathBuf, String> {
        let manifest = Manifest::parse(Path::new("etcd.yaml"), MANIFEST).unwrap();
        find_binary(&Host::mounted_at(self.0.path()), &manifest)
    }

    #[track_caller]
    fn assert_finds(&self, container: &Container) {
        assert_eq!(self.find(), Ok(self.path(&container.root()).join(PROGRAM)));
    }

    #[track_caller]
    fn assert_refuses(&self, reason: &str) {
        let error = self.find().unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

#[test]
fn only_the_static_pod_is_chosen() {
    let (member, look_alike) = (Container::recorded(MEMBER), Container::recorded(LOOK_ALIKE));
    Node::with(&[&member, &look_alike]).assert_finds(&member);
    Node::with(&[&look_alike]).assert_refuses("no running static pod");
    // Nothing but the cgroup is evidence.
    let mut twin = Container { id: look_alike.id, spec: member.spec.clone() };
    twin.spec["linux"] = look_alike.spec["linux"].clone();
    Node::with(&[&member, &twin]).assert_finds(&member);
    Node::with(&[&twin]).assert_refuses("no running static pod");
}

#[test]
fn the_uid_is_read_from_the_paths_of_both_cgroup_drivers() {
    let hash = "5d41402abc4b2a76b9719d911017c592";
    let uuid = "5d41402a_bc4b_4a76_b971_9d911017c592";
    for (path, is_static) in [
        (format!("kubepods-burstable-pod{hash}.slice:cri-containerd:1f"), true),
        (format!("kubelet-kubepods-pod{hash}.slice:cri-containerd:1f"), true),
        (format!("/kubepods/pod{hash}/1f"), true),
        (format!("kubepods-burstable-pod{uuid}.slice:cri-containerd:1f"), false),
        // The kubelet creates no cgroups for pods if `cgroupsPerQOS` is false.
        (format!("/k8s.io/{hash}"), false),
        (String::new(), false),
    ] {
        let container = Container::recorded(MEMBER).with_cgroup(&path);
        assert_eq!(Node::with(&[&container]).find().is_ok(), is_static, "{path}");
    }
}

/// A pod decides what its volumes contain, and they are in the mount table too.
#[test]
fn a_bundle_in_a_volume_is_ignored() {
    let (node, member) = (Node::with(&[]), Container::recorded(MEMBER));
    let root = format!("/var/lib/kubelet/pods/1/volumes/kubernetes.io~nfs/v{}", member.root());
    node.write(MOUNT_TABLE, &format!("{TABLE}9 1 0:9 / {root} rw - nfs4 server:/ rw\n"));
    node.add(&root, &member.spec);
    node.assert_refuses("no running static pod");
}

#[test]
fn the_member_must_be_the_only_static_pod_with_its_command() {
    let member = Container::recorded(MEMBER);
    let mut other = Container { spec: member.spec.clone(), ..Container::recorded(LOOK_ALIKE) };
    Node::with(&[&member, &other]).assert_refuses("2 containers");
    other.spec["process"]["args"][1] = json!("--data-dir=/var/lib/etcd-events");
    Node::with(&[&member, &other]).assert_finds(&member);
    Node::with(&[&other]).assert_refuses("no running static pod");
}

#[test]
fn the_binary_must_be_that_of_the_image() {
    let mut member = Container::recorded(MEMBER);
    let node = Node::with(&[&member]);
    let line = TABLE.lines().find(|line| line.contains(&member.root())).unwrap();
    let layer = ContainerRoot::parse(line).unwrap().writable_layer.unwrap();
    node.write(layer.join(PROGRAM).to_str().unwrap(), "");
    node.assert_refuses("was modified");

    let node = Node::with(&[&member]);
    let program = node.path(&member.root()).join(PROGRAM);
    fs::remove_file(&program).unwrap();
    symlink(std::env::current_exe().unwrap(), program).unwrap();
    node.assert_refuses("is missing");

    member.spec["mounts"] = json!([{"destination": "/usr/local/bin"}]);
    Node::with(&[&member]).assert_refuses("is on a volume");
}

#[test]
fn a_host_without_containerd_is_named_as_the_reason() {
    let node = Node::with(&[]);
    node.write(MOUNT_TABLE, &TABLE.replace("/run/containerd/", "/run/other/"));
    node.assert_refuses("no container of containerd");
}
