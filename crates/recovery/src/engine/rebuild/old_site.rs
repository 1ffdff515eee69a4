//! The lost site, and what a new host needs to take the place of an old one. Pure.

use super::addresses::{mentions, split_endpoint};
use super::certificates::CertificateFile;
use super::kubeadm::{self, Kubeadm};
use crate::engine::Backup;
use crate::member::rebuild::{Questions, manifest_path};
use rekindle_archive::format::header::Moment;
use rekindle_ops::backup::host_files::{OldHost, Site};
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::text::format_bytes;
use rekindle_os::advice;
use rekindle_os::command::ShellCommand;
use rekindle_os::url::{authority, host_of, is_loopback_host};
use rekindle_protocol::host_files::GapKind;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// etcd allocates two WAL segments when it starts.
const WAL_BYTES: u64 = 128_000_000;
const LISTEN_FLAGS: [&str; 3] = ["listen-client-urls", "listen-peer-urls", "listen-metrics-urls"];
const CERTIFICATE_FLAGS: [&str; 5] = [
    "cert-file",
    "peer-cert-file",
    "peer-client-cert-file",
    "trusted-ca-file",
    "peer-trusted-ca-file",
];

/// A restore point with its hosts.
#[derive(Default)]
pub(crate) struct OldSite {
    /// The archive, as the user named it.
    pub location: String,
    pub backup: Backup,
    pub site: Site,
    pub etcd_version: String,
    pub is_encrypted: bool,
    /// `None` unless kubeadm has set up the hosts, with etcd beside each API server.
    pub(super) kubeadm: Option<Kubeadm>,
}

/// A saved file that is missing or unusable, so that the new host must have its own.
pub(super) struct Fault {
    pub path: PathBuf,
    pub why: String,
}

impl OldSite {
    /// Refuses a site that no hosts could rebuild.
    pub(super) fn ensure_is_supported(&self, source: &str) -> Result<(), Failure> {
        const BY_HAND: &str = "set up etcd on the new hosts yourself, and leave it stopped. Then run `rekindle recover` with the archive and one --host for each";
        let hosts = &self.site.hosts;
        if let Some(owner) = self.site.owner {
            let runbook = ShellCommand::rekindle("runbook")
                .location(source)
                .optional_flag("--distribution", owner.procedure.map(|it| it.name));
            let message = format!(
                "{} manages etcd on the old hosts, and has its own restore procedure",
                owner.name
            );
            return Err(Failure::refused(message).remedy(advice!(
                "print it with ",
                runbook.purpose("print the restore procedure")
            )));
        }
        if hosts.is_empty() {
            let corrupt =
                self.site.corrupt.iter().map(|name| format!("\narchive object {name} is corrupt"));
            let message = format!(
                "cannot rebuild: the archive has no files of any member's host{}",
                String::from_iter(corrupt)
            );
            return Err(Failure::refused(message).remedy(BY_HAND));
        }
        match hosts.iter().find(|host| !is_static_pod(host) && unit_name(host).is_none()) {
            Some(host) => {
                let message = format!(
                    "cannot rebuild: the files of {} have neither a static pod manifest nor a systemd unit for etcd",
                    host.name()
                );
                Err(Failure::refused(message).remedy(BY_HAND))
            }
            None => Ok(()),
        }
    }

    pub(super) fn deployment(&self) -> &'static str {
        match &self.kubeadm {
            Some(_) => "kubeadm",
            None if self.site.hosts.iter().any(is_static_pod) => "static pod",
            None => "systemd",
        }
    }

    pub(super) fn needed_bytes(&self) -> u64 {
        self.backup.size_max.saturating_add(WAL_BYTES)
    }

    /// What a new host needs to take the place of `host`.
    pub(super) fn needs(&self, host: &OldHost) -> Vec<String> {
        let mut needs = vec![format!(
            "Rekindle {}, systemd, and ssh access as root",
            env!("CARGO_PKG_VERSION")
        )];
        let runtime = format!("a container runtime at {}", kubeadm::runtime_socket(host).display());
        match (&self.kubeadm, host.unit().filter(|_| !is_static_pod(host))) {
            (Some(kubeadm), _) => needs
                .extend([format!("kubeadm, kubelet and kubectl {}", kubeadm.version()), runtime]),
            (None, None) => needs.extend(["a kubelet".to_owned(), runtime]),
            (None, Some(unit)) => {
                let place = etcd_program(host).map(|path| format!(" at {path}"));
                needs.push(format!("etcd {}{}", self.etcd_version, place.unwrap_or_default()));
                needs.extend(unit.user.iter().map(|user| format!("the user {user}")));
            }
        }
        if self.kubeadm.is_none() {
            needs.push("the old host's address, or else new certificates and settings".to_owned());
        }
        let ports: Vec<_> = ports(host).iter().map(u16::to_string).collect();
        needs.push(format!(
            "{} of free space for etcd, and the free ports {}",
            format_bytes(self.needed_bytes()),
            ports.join(", ")
        ));
        needs
    }

    /// The saved certificates without which the cluster does not start. kubeadm issues all others again.
    pub(super) fn essential_certificates(&self, host: &OldHost) -> Vec<(PathBuf, CertificateFile)> {
        let script = host.unit().and_then(|unit| host.read(&unit.program)).unwrap_or_default();
        let in_script =
            host.files.entries.iter().map(|it| &*it.path).filter(|it| script.contains(it));
        let named =
            CERTIFICATE_FLAGS.iter().filter_map(|flag| host.etcd_flag(flag)).chain(in_script);
        let mut paths: BTreeSet<_> = named.map(PathBuf::from).collect();
        paths.extend(self.kubeadm.iter().flat_map(Kubeadm::authorities));
        paths.retain(|path| !self.is_issued(host, path));
        let parse =
            |path: PathBuf| Some((path.clone(), CertificateFile::parse(&host.read(path)?)?));
        paths.into_iter().filter_map(parse).collect()
    }

    /// Whether the new host gets another file than the saved one at `path`.
    pub(super) fn is_issued(&self, host: &OldHost, path: &Path) -> bool {
        self.kubeadm.as_ref().is_some_and(|kubeadm| kubeadm.replaces(host, path))
    }

    pub(super) fn faults(&self, host: &OldHost, now: Moment) -> Vec<Fault> {
        let mut required: BTreeSet<_> = host.required().cloned().collect();
        required.extend(self.kubeadm.iter().flat_map(Kubeadm::required));
        let program = host.unit().filter(|_| !is_static_pod(host) && etcd_program(host).is_none());
        required.extend(
            program.map(|unit| PathBuf::from(&unit.program)).filter(|path| {
                path.is_absolute() && !path.ends_with("sh") && !path.ends_with("bash")
            }),
        );
        required.retain(|path| !self.is_issued(host, path));
        let missing = required.iter().filter(|path| !host.has(path));
        let fault = |path: &Path, why: String| Fault { path: path.to_owned(), why };
        let mut faults: Vec<_> =
            missing.map(|path| fault(path, format!("{} was not saved", path.display()))).collect();
        for (path, file) in
            self.essential_certificates(host).iter().filter(|(_, it)| it.has_expired(now))
        {
            faults.push(fault(
                path,
                format!("the certificate {} expired at {}", path.display(), file.not_after),
            ));
        }
        for gap in self
            .site
            .gaps
            .iter()
            .filter(|gap| gap.host == host.name() && gap.kind == GapKind::KeyMismatch)
        {
            let path = gap.path.as_deref().map(Path::new).filter(|path| required.contains(*path));
            faults.extend(path.map(|path| fault(path, gap.message.clone())));
        }
        let is_at_rest = |path: &&PathBuf| {
            host.read(path).is_some_and(|it| it.contains("EncryptionConfiguration"))
        };
        if let Some(path) =
            required.iter().find(is_at_rest).filter(|_| !host.missing_keys.is_empty())
        {
            let keys = host.missing_keys.join(", ");
            faults.push(fault(
                path,
                format!("the saved {} lacks the key {keys}, which the data needs", path.display()),
            ));
        }
        faults
    }

    /// What the archive lacks, without making a rebuild impossible.
    pub(super) fn warnings(&self, now: Moment) -> Vec<String> {
        let Site { hosts, unsaved, gaps, corrupt, .. } = &self.site;
        let unsaved = unsaved.iter().map(|member| {
            format!(
                "the host of member {} ({}) has saved no files, so it cannot be rebuilt",
                member.name,
                member.peer_urls.join(",")
            )
        });
        let mut warnings: Vec<_> = unsaved.collect();
        warnings.extend(
            corrupt
                .iter()
                .map(|name| format!("archive object {name} is corrupt, so its files are not used")),
        );
        warnings.extend(
            gaps.iter().filter(|gap| gap.kind == GapKind::OtherCa).map(|gap| gap.message.clone()),
        );
        for host in hosts {
            let faults = self.faults(host, now);
            let is_other = |path: &&PathBuf| {
                !self.is_issued(host, path) && faults.iter().all(|it| it.path != **path)
            };
            for path in host.named().filter(is_other) {
                let file = host.read(path).and_then(|text| CertificateFile::parse(&text));
                warnings.extend(file.filter(|file| file.has_expired(now)).map(|file| {
                    format!(
                        "{}: the certificate {} expired at {}. Renew it afterwards",
                        host.name(),
                        path.display(),
                        file.not_after
                    )
                }));
            }
            if !host.missing_keys.is_empty() && faults.is_empty() {
                warnings.push(format!(
                    "{}: no saved file has the encryption key {}",
                    host.name(),
                    host.missing_keys.join(", ")
                ));
            }
        }
        warnings
    }

    /// What the plan must know about the host at `target`, which takes the place of `host`.
    pub(super) fn questions(
        &self,
        host: &OldHost,
        target: &str,
        peer_urls: &[String],
        now: Moment,
    ) -> Questions {
        let command =
            |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>();
        let programs = match &self.kubeadm {
            Some(_) => kubeadm::VERSION_COMMANDS.map(command).into(),
            None => {
                Vec::from_iter(etcd_program(host).map(|program| command(&[program, "--version"])))
            }
        };
        let certificates: Vec<_> =
            self.essential_certificates(host).into_iter().map(|(path, _)| path).collect();
        let faults = self.faults(host, now).into_iter().map(|fault| fault.path);
        let packaged = host
            .files
            .entries
            .iter()
            .map(|it| PathBuf::from(&it.path))
            .filter(|it| is_packaged(it));
        let keys = certificates.iter().map(|path| key_path(host, path));
        let peers = peer_urls.iter().map(|url| host_of(url).to_owned());
        let destination =
            target.trim_start_matches("ssh://").rsplit('@').next().unwrap_or_default();
        Questions {
            addresses: addresses(host).into_iter().chain(peers).collect(),
            target: split_endpoint(destination).0.to_owned(),
            peer_urls: peer_urls.to_vec(),
            programs,
            ports: ports(host),
            runtime_socket: is_static_pod(host).then(|| kubeadm::runtime_socket(host)),
            user: host.unit().filter(|_| !is_static_pod(host)).and_then(|unit| unit.user.clone()),
            data_dir: host.data_dir().map(Path::to_owned),
            paths: faults.chain(packaged).chain(keys).chain(super::agents::paths(host)).collect(),
            texts: certificates
                .into_iter()
                .chain(settings_with_address(host, &Vec::from_iter(addresses(host))))
                .collect(),
        }
    }
}

pub(super) fn is_static_pod(host: &OldHost) -> bool {
    host.manifest(&manifest_path("etcd")).is_some()
}

/// The name of etcd's unit. Only the agent's settings have that of a template's instance.
pub(super) fn unit_name(host: &OldHost) -> Option<String> {
    let unit = host.unit().filter(|_| !is_static_pod(host))?;
    let Some(template) = unit.name.strip_suffix("@.service") else {
        return Some(unit.name.clone());
    };
    let clusters = super::agents::settings(host)?.clusters.into_iter();
    clusters.filter_map(|cluster| cluster.local_etcd).find(|name| name.starts_with(template))
}

/// The etcd binary, if the unit runs it directly.
pub(super) fn etcd_program(host: &OldHost) -> Option<&str> {
    let program = &host.unit().filter(|_| !is_static_pod(host))?.program;
    (Path::new(program).ends_with("etcd") && host.read(program).is_none()).then_some(program)
}

/// The URLs in some of etcd's flags.
fn urls<'a>(host: &'a OldHost, flags: &[&str]) -> Vec<&'a str> {
    flags.iter().filter_map(|flag| host.etcd_flag(flag)).flat_map(|urls| urls.split(',')).collect()
}

/// The URLs at which other hosts reached the member of `host`.
pub(super) fn own_urls(host: &OldHost) -> Vec<&str> {
    let is_reachable = |url: &&str| {
        !is_loopback_host(host_of(url))
            && url.starts_with("http")
            && !["", "0.0.0.0", "::", "[::]"].contains(&host_of(url))
    };
    let mut own = urls(host, &LISTEN_FLAGS);
    own.extend(host.member.peer_urls.iter().map(String::as_str));
    // A unit may advertise a load balancer to its clients.
    if is_static_pod(host) || !own.iter().any(is_reachable) {
        own.extend(urls(host, &["initial-advertise-peer-urls", "advertise-client-urls"]));
    }
    own.retain(is_reachable);
    own
}

/// The addresses and DNS names of `host`.
pub(super) fn addresses(host: &OldHost) -> BTreeSet<String> {
    let of_node = kubeadm::node_addresses(host).into_iter().filter(|it| !is_loopback_host(it));
    own_urls(host).into_iter().map(|url| host_of(url).to_owned()).chain(of_node).collect()
}

/// The units, scripts and settings that have one of the addresses `own`.
pub(super) fn settings_with_address(host: &OldHost, own: &[String]) -> Vec<PathBuf> {
    let named = host.named().cloned().chain(host.unit().map(|unit| unit.program.clone().into()));
    let has_address =
        |text: String| !text.contains("client-key") && own.iter().any(|it| mentions(&text, it));
    named.filter(|path| host.read(path).is_some_and(has_address)).collect()
}

pub(super) fn key_path(host: &OldHost, certificate: &Path) -> PathBuf {
    let by_name = || match certificate.to_string_lossy().strip_suffix(".pem") {
        Some(stem) => format!("{stem}-key.pem").into(),
        None => certificate.with_extension("key"),
    };
    host.key_of(certificate).map_or_else(by_name, Path::to_owned)
}

/// Whether a package manager owns the path. The new host then keeps its own file.
pub(super) fn is_packaged(path: &Path) -> bool {
    ["/bin", "/lib", "/sbin", "/usr"].iter().any(|top| path.starts_with(top))
        && !path.starts_with("/usr/local")
}

fn ports(host: &OldHost) -> BTreeSet<u16> {
    let urls = urls(host, &LISTEN_FLAGS)
        .into_iter()
        .chain(host.member.peer_urls.iter().map(String::as_str));
    urls.filter_map(|url| split_endpoint(authority(url)).1?.parse().ok())
        .chain(kubeadm::ports(host))
        .collect()
}
