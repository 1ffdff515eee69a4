//! Writes an old host's files to a fresh one, and lets kubeadm issue the host's own certificates.

use super::inspect::{present_etcd, signs_of_use, used_data};
use super::record::{current_progress, write_progress};
use super::run;
use super::{Certificates, Install, KUBELET_CONF, Stage};
use crate::host::ServiceManager;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rekindle_ops::backup::host_files::{KUBELET_PKI, install_files};
use rekindle_ops::local_etcd::{Supervisor, read_unit};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::directory::Owner;
use rekindle_os::fs::{Durability, read_small_text, remove_if_exists, write_atomic_as};
use rekindle_protocol::exit::Code;
use std::io::Write;
use std::path::Path;

pub(super) fn install(context: &Context, request: Install) -> Result<(), Failure> {
    let Install { mut progress, files, unit, certificates } = request;
    let present = present_etcd(context);
    let suffix = format!(".before-{}", progress.choices.id);
    // The plan may be old.
    match current_progress()? {
        Some(own) if own.choices != progress.choices => {
            return Err(not_fresh(&[format!(
                "it is already part of another rebuild ({})",
                own.choices.id
            )]));
        }
        Some(own) if own.stage > Stage::Begun => return Ok(()),
        Some(_) => {}
        None => {
            let signs = signs_of_use(present.as_ref(), progress.data_dir.as_deref());
            if !signs.is_empty() {
                return Err(not_fresh(&signs));
            }
            // kubeadm would reuse or reject these.
            for path in certificates.iter().flat_map(|it| &it.paths).filter(|path| path.exists()) {
                std::fs::rename(path, format!("{}{suffix}", path.display()))
                    .map_err(|error| Failure::io("moving", path, &error))?;
            }
        }
    }
    write_progress(&progress)?;
    match present.map(|etcd| etcd.supervisor) {
        // The drop-in of the stop remains until the restore starts etcd.
        Some(Supervisor::Systemd { unit: own }) if Some(&own) == unit.as_ref() => {
            ServiceManager::systemd(&own).stop()?;
        }
        Some(Supervisor::Systemd { unit: other }) => {
            _ = run("systemctl", &["disable", &other, "--now"])?;
        }
        _ => {}
    }
    if unit.is_none() {
        run("systemctl", &["stop", "kubelet.service"])?;
    }
    install_files(&files.0, &suffix)?;
    certificates.iter().try_for_each(issue)?;
    run("systemctl", &["daemon-reload"])?;
    let Some(unit) = unit else {
        run("systemctl", &["enable", "kubelet.service", "--now"])?;
        return sync();
    };
    // Behind a wrapper script, only the installed unit shows its data directory.
    let etcd = read_unit(&unit)?;
    progress.data_dir = etcd.path_flag("data-dir").or(progress.data_dir);
    let wal = etcd.path_flag("wal-dir");
    if let Some(sign) = progress.data_dir.as_deref().and_then(|it| used_data(it, wal.as_deref())) {
        return Err(not_fresh(&[sign]));
    }
    run("systemctl", &["enable", &unit])?;
    write_progress(&progress)?;
    sync()
}

/// The stage must not be recorded before kubeadm's files and the directory entries are on disk.
fn sync() -> Result<(), Failure> {
    run("sync", &["-f", "/etc", "/var/lib"]).map(drop)
}

fn not_fresh(signs: &[String]) -> Failure {
    Failure::refused(format!("the host is not fresh: {}", signs.join("; ")))
}

/// Runs only those phases of `kubeadm init` that write no manifest.
fn issue(certificates: &Certificates) -> Result<(), Failure> {
    let remove = |path: &std::path::PathBuf| {
        remove_if_exists(path).map_err(|error| Failure::io("removing", path, &error))
    };
    // An interrupted run may have left half of a pair.
    certificates.paths.iter().try_for_each(remove)?;
    let failed = |error| Failure::io("writing", Path::new("kubeadm's configuration"), &error);
    let mut config = tempfile::NamedTempFile::new().map_err(failed)?;
    config.write_all(certificates.kubeadm_config.as_bytes()).map_err(failed)?;
    let flag = format!("--config={}", config.path().display());
    for phase in ["certs", "kubeconfig"] {
        run("kubeadm", &["init", "phase", phase, "all", &flag])?;
    }
    certificates.unwanted.iter().try_for_each(remove)?;
    store_kubelet_certificate(&certificates.server)
}

/// Moves the kubelet's certificate from its kubeconfig to the file that it rotates. kubeadm does that only
/// after the kubelet's first start, and then restarts it.
fn store_kubelet_certificate(server: &str) -> Result<(), Failure> {
    let path = Path::new(KUBELET_CONF);
    let current = Path::new(KUBELET_PKI).join("kubelet-client-current.pem");
    let text = read_small_text(path).map_err(|error| Failure::io("reading", path, &error))?;
    let (kubeconfig, pem) = split_kubeconfig(&text, &current, server).ok_or_else(|| {
        Failure::new(Code::Failed, format!("kubeadm wrote no client certificate to {KUBELET_CONF}"))
    })?;
    let first = current.with_file_name("kubelet-client-rebuild.pem");
    let write = |path: &Path, bytes: &[u8]| {
        write_atomic_as(Owner::Creator, path, bytes, 0o600, Durability::Synced)
    };
    std::fs::create_dir_all(KUBELET_PKI)
        .and_then(|()| write(&first, &pem))
        .and_then(|()| remove_if_exists(&current))
        .and_then(|()| std::os::unix::fs::symlink(&first, &current))
        .and_then(|()| write(path, kubeconfig.as_bytes()))
        .map_err(|error| Failure::io("writing", &current, &error))
}

/// A kubeconfig that uses `server` and the file `current`, and the certificate and key for that file.
fn split_kubeconfig(text: &str, current: &Path, server: &str) -> Option<(String, Vec<u8>)> {
    let mut kubeconfig = String::new();
    let mut pem = Vec::new();
    for line in text.lines() {
        kubeconfig += &match line.split_once(": ") {
            Some((field, data))
                if matches!(field.trim(), "client-certificate-data" | "client-key-data") =>
            {
                pem.extend(STANDARD.decode(data.trim()).ok()?);
                format!("{}: {}\n", field.trim_end_matches("-data"), current.display())
            }
            Some((field, _)) if field.trim() == "server" => format!("{field}: {server}\n"),
            _ => format!("{line}\n"),
        };
    }
    (!pem.is_empty()).then_some((kubeconfig, pem))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kubeconfig_names_the_rotated_file_and_the_local_server() {
        let text =
            "  server: https://lb:6443\n  client-certificate-data: YQ==\n  client-key-data: Yg==\n";
        let (kubeconfig, pem) = split_kubeconfig(text, Path::new("/c"), "https://own").unwrap();
        assert_eq!(
            kubeconfig,
            "  server: https://own\n  client-certificate: /c\n  client-key: /c\n"
        );
        assert_eq!(pem, b"ab");
        assert_eq!(split_kubeconfig(&kubeconfig, Path::new("/c"), ""), None);
    }
}
