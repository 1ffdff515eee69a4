//! Recognises the paths that a rebuilt host has by itself, or does not need.

use crate::backup::host_files::tree::file_name;
use std::path::Path;

/// Directories whose contents belong to the kernel or to the operating system's packages, or are logs.
const SYSTEM_TREES: [&str; 15] = [
    "/bin",
    "/boot",
    "/dev",
    "/etc/ca-certificates",
    "/etc/pki/ca-trust/extracted",
    "/lib/modules",
    "/proc",
    "/sbin",
    "/sys",
    "/usr/bin",
    "/usr/lib/modules",
    "/usr/libexec",
    "/usr/sbin",
    "/usr/share/zoneinfo",
    "/var/log",
];
/// Files that the operating system provides, and directories that it shares with other software. A
/// needed file in one of these directories is still saved.
const SYSTEM_PATHS: [&str; 31] = [
    "/etc/group",
    "/etc/hostname",
    "/etc/hosts",
    "/etc/localtime",
    "/etc/machine-id",
    "/etc/nsswitch.conf",
    "/etc/os-release",
    "/etc/passwd",
    "/etc/pki",
    "/etc/pki/ca-trust",
    "/etc/pki/tls",
    "/etc/pki/tls/cert.pem",
    "/etc/pki/tls/certs",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/resolv.conf",
    "/etc/shadow",
    "/etc/ssh",
    "/etc/ssl",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
    "/etc/ssl/certs",
    "/etc/ssl/certs/ca-bundle.crt",
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/systemd",
    "/usr/lib",
    "/usr/local",
    "/usr/local/share/ca-certificates",
    "/usr/share",
    "/usr/share/ca-certificates",
    "/var/lib",
    "/var/run",
];
/// The top-level directories of a host.
const TOP_DIRECTORIES: [&str; 13] = [
    "/", "/etc", "/home", "/lib", "/lib64", "/mnt", "/opt", "/root", "/run", "/srv", "/tmp",
    "/usr", "/var",
];

/// Whether the operating system provides `path`.
pub fn is_system(path: &Path) -> bool {
    let is_in_tree = SYSTEM_TREES.iter().any(|tree| path.starts_with(tree));
    (is_in_tree && !path.starts_with("/dev/shm"))
        || SYSTEM_PATHS.iter().chain(&TOP_DIRECTORIES).any(|known| path == Path::new(known))
}

/// Whether `path` is created again after each boot.
pub(super) fn is_volatile(path: &Path) -> bool {
    path.starts_with("/run") || path.starts_with("/var/run")
}

/// Whether `path` is named like a log, or like a rotated one.
pub fn is_log(path: &Path) -> bool {
    file_name(path).rsplit_once(".log").is_some_and(|(_, rest)| {
        let rest = rest.trim_end_matches(".gz");
        rest.chars().all(|letter| letter.is_ascii_digit() || ".-_".contains(letter))
    })
}
