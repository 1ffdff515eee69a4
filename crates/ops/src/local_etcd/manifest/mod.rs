//! Reads etcd's settings from a static pod manifest, such as kubeadm's.
//!
//! Flags come from `command` and `args`, else from `ETCD_*` in `env`. Container paths are mapped to
//! host paths through the `hostPath` volumes.
//!
//! A command that changes data uses [`Manifest::setting`] and [`Manifest::directory`], which fail
//! unless the value is exactly what etcd will use. [`Manifest::flag`] is a best effort.

pub mod pod;
mod remembered;
mod stray;

pub use stray::{stray_etcd_manifests, stray_manifests};

use crate::runtime::error::Failure;
use pod::{Pod, ResolvedContainer, has_reference};
use rekindle_config::etcd_flags::{Flags, StartSettings, env_var_name};
use rekindle_config::static_pod::{current_manifest_path, patch};
use rekindle_os::advice;
use rekindle_protocol::exit::Code;
use std::path::{Path, PathBuf};

pub use rekindle_config::static_pod::KUBEADM_PATH;

/// Maximum size of a manifest, in bytes.
const MAX_MANIFEST_BYTES: u64 = 1 << 20;
/// The remedy if Rekindle cannot add its startup flags, such as `--initial-cluster`, to etcd's
/// manifest or unit.
pub const USE_COMMANDS_REMEDY: &str = "use --start-command and --stop-command instead. The start command must pass \
     $ETCD_INITIAL_CLUSTER and $ETCD_INITIAL_CLUSTER_STATE to etcd";

/// A parsed manifest: etcd's flags, keyed by name without dashes, and its volume mounts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manifest {
    /// Path of the manifest while its pod runs.
    pub path: PathBuf,
    yaml: String,
    pub(super) etcd: ResolvedContainer,
}

impl Manifest {
    /// Reads a manifest, even if a recovery has moved it out of the kubelet's directory.
    pub fn read(path: &Path) -> Result<Self, Failure> {
        let io = |error| {
            Failure::io("reading manifest", path, &error).remedy(advice::alternative(
                "set the path of etcd's static pod manifest with --from-manifest=FILE",
            ))
        };
        // During a recovery, the manifest is moved out of the kubelet's directory.
        let now = current_manifest_path(path);
        let size = std::fs::metadata(&now).map_err(io)?.len();
        if size > MAX_MANIFEST_BYTES {
            return Err(invalid_manifest_error(
                path,
                "the file is larger than the limit of 1.0 MB",
            ));
        }
        Self::parse(path, &std::fs::read_to_string(&now).map_err(io)?)
    }

    pub(crate) fn parse(path: &Path, yaml: &str) -> Result<Self, Failure> {
        let pod: Pod = serde_saphyr::from_str(yaml)
            .map_err(|error| invalid_manifest_error(path, &format!("not a valid Pod: {error}")))?;
        if pod.kind != "Pod" {
            return Err(invalid_manifest_error(
                path,
                &format!("expected kind Pod, found \"{}\"", pod.kind),
            ));
        }
        let etcd = pod.resolve_etcd().map_err(|reason| invalid_manifest_error(path, reason))?;
        Ok(Self { path: path.to_owned(), yaml: yaml.to_owned(), etcd })
    }

    /// The etcd container's image, such as `registry.k8s.io/etcd:3.6.5-0`.
    pub fn image(&self) -> Option<&str> {
        self.etcd.image.as_deref()
    }

    /// Whether the pod has init containers, which may create files for etcd.
    pub fn has_init_containers(&self) -> bool {
        self.etcd.has_init_containers
    }

    /// Whether a container of the pod runs `rekindle reconfigure`.
    pub(super) fn runs_reconfigure(&self) -> bool {
        let lines = self.yaml.lines().filter(|line| !line.trim_start().starts_with('#'));
        let mut words = lines.flat_map(|line| line.split(|c: char| !c.is_alphanumeric()));
        self.yaml.contains("rekindle") && words.any(|word| word == "reconfigure")
    }

    /// The value of one of etcd's flags, such as `name`, as far as the manifest shows it.
    pub fn flag(&self, name: &str) -> Option<&str> {
        self.etcd.flags.get(name).map(String::as_str)
    }

    /// Whether the manifest sets a flag, directly or in the script that starts etcd.
    pub(crate) fn mentions_flag(&self, name: &str) -> bool {
        let in_script =
            [format!("--{name}="), format!("--{name} "), format!("{}=", env_var_name(name))];
        self.flag(name).is_some()
            || self.etcd.opaque_reason.is_some()
                && in_script.iter().any(|text| self.yaml.contains(text))
    }

    /// Whether a volume is mounted over the WAL directory inside a data directory.
    pub(crate) fn mounts_wal(&self) -> bool {
        self.etcd.mounts_wal()
    }

    /// The path that a flag names: on the host if it can be mapped, else as in the container.
    pub fn path_flag(&self, name: &str) -> Option<PathBuf> {
        let inside = Path::new(self.flag(name)?);
        Some(self.etcd.host_path(inside).unwrap_or_else(|_| inside.to_owned()))
    }

    /// The value that etcd will use; `None` if it will use its default. Refuses if the manifest does not determine that.
    pub fn setting(&self, name: &str) -> Result<Option<&str>, Failure> {
        let reason = match (&self.etcd.opaque_reason, self.flag(name), self.etcd.incomplete_reason)
        {
            (Some(reason), ..) => reason.clone(),
            (None, Some(value), _) if has_reference(value) => {
                format!(
                    "the value \"{value}\" depends on a variable that is set only in the running \
                     pod"
                )
            }
            (None, None, Some(reason)) => reason.to_owned(),
            (None, value, _) => return Ok(value.filter(|value| !value.is_empty())),
        };
        Err(self.unresolved_error(name, &reason))
    }

    /// Like [`Self::setting`] for a directory, but returns the path on the host.
    pub fn directory(&self, name: &str) -> Result<Option<PathBuf>, Failure> {
        let on_host = self.setting(name)?.map(|inside| self.etcd.host_path(Path::new(inside)));
        on_host.transpose().map_err(|reason| self.unresolved_error(name, &reason))
    }

    /// The error for an etcd setting that the manifest does not determine, so that the user must
    /// pass it as a flag.
    pub(crate) fn unresolved_error(&self, name: &str, reason: &str) -> Failure {
        let path = self.path.display();
        let remedy = match self.etcd.opaque_reason.is_some() && name != "quota-backend-bytes" {
            true => "add these flags, with the values that etcd uses:\n  - --name\n  - --data-dir\
                 \n  - --initial-advertise-peer-urls\
                 \n  - --wal-dir (only if etcd has a separate WAL directory)"
                .to_owned(),
            false => format!("set --{name} on the command line"),
        };
        Failure::refused(format!("cannot determine --{name} from manifest {path}: {reason}"))
            .remedy(advice::alternative(remedy))
    }

    /// The flags whose values are known, with directories as they are on the host.
    pub fn flags_on_host(&self) -> Flags {
        let known = |(name, value): (&String, &String)| {
            let value = match &**name {
                "data-dir" | "wal-dir" => {
                    self.etcd.host_path(Path::new(value)).ok()?.display().to_string()
                }
                _ => value.clone(),
            };
            (!has_reference(&value)).then(|| (name.clone(), value))
        };
        self.etcd.flags.iter().filter_map(known).collect()
    }

    /// Refuses if flags that are added to the manifest may not reach etcd.
    pub fn ensure_takes_flags(&self) -> Result<(), Failure> {
        self.etcd.opaque_reason.as_deref().map_or(Ok(()), |reason| Err(self.patch_error(reason)))
    }

    /// Refuses unless etcd starts with `settings` once they are patched into the manifest.
    pub fn ensure_patch_applies(&self, settings: &StartSettings) -> Result<(), Failure> {
        if self.etcd.opaque_reason.is_some() {
            return Ok(());
        }
        let patched = patch(&self.yaml, settings).map_err(|reason| self.patch_error(&reason))?;
        let patched = Self::parse(&self.path, &patched);
        for (name, value) in settings {
            if self.etcd.from_env.contains_key(*name) {
                let reason = format!(
                    "the manifest sets {}, which etcd rejects in combination with --{name}",
                    env_var_name(name)
                );
                return Err(self.patch_error(&reason));
            }
            if !patched.as_ref().is_ok_and(|patched| patched.setting(name) == Ok(Some(value))) {
                return Err(self
                    .patch_error(&format!("--{name} would not be passed to the etcd container")));
            }
        }
        Ok(())
    }

    fn patch_error(&self, reason: &str) -> Failure {
        let message =
            format!("cannot set etcd's flags in manifest {}: {reason}", self.path.display());
        Failure::refused(message).remedy(USE_COMMANDS_REMEDY)
    }
}

fn invalid_manifest_error(path: &Path, message: &str) -> Failure {
    Failure::new(Code::BadData, format!("invalid manifest {}: {message}", path.display())).remedy(
        advice::alternative("pass etcd's settings as flags instead of using --from-manifest"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(yaml: &str) -> Result<Manifest, Failure> {
        Manifest::parse(Path::new("etcd.yaml"), yaml)
    }

    const KUBEADM_YAML: &str = "
apiVersion: v1
kind: Pod
metadata:
  name: etcd
  namespace: kube-system
spec:
  containers:
  - command:
    - etcd
    - --name=cp-1
    - --data-dir=/var/lib/etcd
    - --initial-cluster=cp-1=https://10.0.0.1:2380
    - --listen-client-urls=https://127.0.0.1:2379,https://10.0.0.1:2379
    - --cert-file=/etc/kubernetes/pki/etcd/server.crt
    - --client-cert-auth=true
    - --snapshot-count
    - '10000'
    - --quiet
    image: registry.k8s.io/etcd:3.6.5-0
    name: etcd
    volumeMounts:
    - mountPath: /var/lib/etcd
      name: etcd-data
    - mountPath: /etc/kubernetes/pki/etcd
      name: etcd-certs
  hostNetwork: true
  volumes:
  - hostPath: {path: /etc/kubernetes/pki/etcd, type: DirectoryOrCreate}
    name: etcd-certs
  - hostPath: {path: /data/etcd, type: DirectoryOrCreate}
    name: etcd-data
";

    #[test]
    fn flags_and_paths_of_a_kubeadm_manifest() {
        let manifest = parse(KUBEADM_YAML).unwrap();
        assert_eq!(manifest.flag("name"), Some("cp-1"));
        assert_eq!(manifest.flag("initial-cluster"), Some("cp-1=https://10.0.0.1:2380"));
        assert_eq!(manifest.flag("snapshot-count"), Some("10000"));
        assert_eq!(manifest.flag("quiet"), Some("true"));
        assert_eq!(manifest.flag("wal-dir"), None);
        let path = |flag| manifest.path_flag(flag).unwrap();
        assert_eq!(path("data-dir"), Path::new("/data/etcd"));
        assert_eq!(path("cert-file"), Path::new("/etc/kubernetes/pki/etcd/server.crt"));
    }

    #[test]
    fn command_line_overrides_environment() {
        let yaml = "
kind: Pod
spec:
  containers:
  - name: main
    command: [/usr/local/bin/etcd]
    args: [--name, a]
    env:
    - {name: ETCD_NAME, value: b}
    - {name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: 'http://h:1'}
    - {name: HOME, value: /root}
    - {name: ETCD_DATA_DIR}
";
        let manifest = parse(yaml).unwrap();
        assert_eq!(manifest.flag("name"), Some("a"));
        assert_eq!(manifest.flag("initial-advertise-peer-urls"), Some("http://h:1"));
        assert_eq!(manifest.flag("data-dir"), None);
    }

    fn pod(container: &str) -> Manifest {
        let volumes = "[{name: host, hostPath: {path: /host}}, {name: empty, emptyDir: {}}]";
        let containers =
            format!("[{{name: proxy, command: [etcd, grpc-proxy]}}, {{name: etcd, {container}}}]");
        parse(&format!("kind: Pod\nspec: {{containers: {containers}, volumes: {volumes}}}"))
            .unwrap()
    }

    #[test]
    fn a_setting_is_resolved_exactly_or_refused() {
        let from_field = "valueFrom: {fieldRef: {fieldPath: spec.nodeName}}";
        for (container, want) in [
            (
                "command: [etcd, '--name=$(B)'], env: [{name: A, value: a}, {name: B, value: '$(A)-b'}]",
                Ok(Some("a-b")),
            ),
            ("command: [etcd, '--name=a$$b$c']", Ok(Some("a$b$c"))),
            ("command: [etcd, --name=a, --name=b]", Ok(Some("b"))),
            ("command: [etcd], env: [{name: ETCD_NAME, value: ''}]", Ok(None)),
            ("args: [--name=a]", Ok(Some("a"))),
            ("args: [--data-dir=/d]", Err(())),
            (
                "command: [etcd, '--name=$(B)'], env: [{name: B, value: '$(A)'}, {name: A, value: a}]",
                Err(()),
            ),
            (&format!("command: [etcd, '--name=$(N)'], env: [{{name: N, {from_field}}}]"), Err(())),
            (&format!("command: [etcd], env: [{{name: ETCD_NAME, {from_field}}}]"), Err(())),
            ("command: [etcd], envFrom: [{configMapRef: {name: c}}]", Err(())),
            (
                "command: [sh, -c, 'exec etcd --name=a'], env: [{name: ETCD_NAME, value: b}]",
                Err(()),
            ),
            ("command: [etcd, '--name a']", Err(())),
            ("command: [etcd, --name=a, --config-file, /c]", Err(())),
            ("command: [etcd, --name=a], env: [{name: ETCD_CONFIG_FILE, value: /c}]", Err(())),
        ] {
            assert_eq!(pod(container).setting("name").map_err(drop), want, "{container}");
        }
    }

    #[test]
    fn a_directory_is_mapped_to_the_host_exactly_or_refused() {
        for (data_dir, mounts, want) in [
            ("/d/etcd", "{name: host, mountPath: /d}", Some("/host/etcd")),
            ("/d", "{name: host, mountPath: /d, subPath: main}", Some("/host/main")),
            ("/d", "{name: host, mountPath: /d, subPathExpr: '$(A)'}", Some("/host/a")),
            ("etcd", "{name: host, mountPath: /work}", Some("/host/etcd")),
            ("/d", "{name: host, mountPath: /d, subPathExpr: '$(POD)'}", None),
            ("/d/e", "{name: host, mountPath: /d}, {name: empty, mountPath: /d/e}", None),
            ("/d", "{name: host, mountPath: /d}, {name: empty, mountPath: /d/member/wal}", None),
            ("/d/../e", "{name: host, mountPath: /d}", None),
            ("/d", "{name: host, mountPath: /pki}", None),
        ] {
            let manifest = pod(&format!(
                "command: [etcd, --data-dir={data_dir}], workingDir: /work, env: [{{name: A, value: a}}], \
                 volumeMounts: [{mounts}]"
            ));
            let want = want.map(|path| Some(PathBuf::from(path)));
            assert_eq!(manifest.directory("data-dir").ok(), want, "{data_dir} {mounts}");
        }
        assert!(pod("command: [etcd, --data-dir=relative]").directory("data-dir").is_err());
    }

    #[test]
    fn a_patch_that_would_not_reach_etcd_is_refused() {
        let settings = StartSettings::from([("initial-cluster-state", "existing".to_owned())]);
        let applies = |yaml: &str| parse(yaml).unwrap().ensure_patch_applies(&settings).is_ok();
        assert!(applies(KUBEADM_YAML));
        let sidecar =
            "  - name: sidecar\n    command:\n    - backup\n    - --quiet=true\n  hostNetwork";
        assert!(!applies(&KUBEADM_YAML.replace("  hostNetwork", sidecar)));
        let env = "    env: [{name: ETCD_INITIAL_CLUSTER_STATE, value: new}]\n    image:";
        assert!(!applies(&KUBEADM_YAML.replace("    image:", env)));
    }

    #[test]
    fn rejects_non_etcd_pod() {
        let error_text = |yaml: &str| parse(yaml).unwrap_err().message;
        assert!(error_text("").starts_with("invalid manifest etcd.yaml: not a valid Pod: "));
        assert!(error_text("a: [").starts_with("invalid manifest etcd.yaml: not a valid Pod: "));
        assert_eq!(
            error_text("kind: Service\nspec: {containers: []}"),
            "invalid manifest etcd.yaml: expected kind Pod, found \"Service\""
        );
        assert_eq!(
            error_text(
                "kind: Pod\nspec: {containers: [{name: kube-scheduler, command: [kube-scheduler]}]}"
            ),
            "invalid manifest etcd.yaml: no container in the pod runs etcd"
        );
    }

    /// A seeded pseudo-random number generator (splitmix64).
    struct SplitMix64(u64);

    impl SplitMix64 {
        fn below(&mut self, limit: usize) -> usize {
            self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mut z = self.0;
            z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            ((z ^ (z >> 31)) % limit as u64) as usize
        }

        /// Returns `text` with random bytes changed, deleted, duplicated or inserted.
        fn mutate(&mut self, text: &str) -> String {
            const SIGNS: [&str; 16] = [
                "&a ", "*a", "<<: *a", "- ", ": ", "? ", "{", "}", "[", "]", "|", "!!", "'",
                "---\n", "\t", "\0",
            ];
            let mut bytes = text.as_bytes().to_vec();
            for _ in 0..=self.below(4) {
                let start = self.below(bytes.len());
                let end = (start + self.below(40)).min(bytes.len());
                let at = self.below(bytes.len());
                let piece = bytes[start..end].to_vec();
                match self.below(4) {
                    0 => bytes[start] = self.below(256) as u8,
                    1 if piece.len() < bytes.len() => drop(bytes.drain(start..end)),
                    2 => drop(bytes.splice(at..at, piece)),
                    _ => drop(bytes.splice(at..at, SIGNS[self.below(SIGNS.len())].bytes())),
                }
            }
            String::from_utf8_lossy(&bytes).into_owned()
        }
    }

    /// The manifest parser reads untrusted text and lives in the binary, where no fuzz target
    /// reaches it.
    #[test]
    fn mutated_manifests_do_not_panic() {
        let mut accepted = 0;
        for seed in 0..10_000 {
            let yaml = SplitMix64(seed).mutate(KUBEADM_YAML);
            match parse(&yaml) {
                Ok(manifest) => {
                    accepted += 1;
                    for name in manifest.etcd.flags.keys() {
                        assert!(manifest.path_flag(name).is_some(), "{name} of\n{yaml}");
                    }
                }
                Err(failure) => {
                    assert!(failure.message.starts_with("invalid manifest etcd.yaml: "), "{yaml}");
                }
            }
        }
        // Enough mutations must parse, or the code after the YAML parser is not tested.
        assert!(accepted > 1000, "{accepted}");
    }

    #[test]
    fn nested_yaml_aliases_do_not_exhaust_memory() {
        let mut yaml = "kind: Pod\na0: &a0 [etcd]\n".to_owned();
        for n in 1..12 {
            let aliases = vec![format!("*a{}", n - 1); 20].join(",");
            yaml += &format!("a{n}: &a{n} [{aliases}]\n");
        }
        yaml += "spec: {containers: [{name: etcd, command: *a11}]}\n";
        let failure = parse(&yaml).unwrap_err();
        assert!(
            failure.message.starts_with("invalid manifest etcd.yaml: not a valid Pod: "),
            "{}",
            failure.message
        );
    }
}
