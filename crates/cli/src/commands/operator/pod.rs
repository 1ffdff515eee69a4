//! Entry point of an agent's pod: runs the agent with the operator's latest configuration.
//!
//! The configuration is mounted from a Secret and copied to the agent's state directory, which on a
//! control-plane node is a host directory. The configuration, its certificates and keys, and this
//! binary are therefore available on the node even if Kubernetes is down.

use crate::commands::agent::{self, AgentArgs};
use crate::logging::{self, LogFormat, Mode};
use clap::Args as ClapArgs;
use rekindle_agent::log::{Level, LogLine};
use rekindle_operator::agent_config::{Archive, CONFIG_DIR, STATE_DIR};
use rekindle_operator::desired::{ARCHIVES_KEY, CONFIG_KEY};
use rekindle_operator::workloads::SECRET_MOUNT_PATH;
use rekindle_ops::access::archive::open_configured;
use rekindle_ops::access::key_pin::KeyPin;
use rekindle_ops::local_etcd::{EXPORT_FILE, EXPORT_VAR};
use rekindle_ops::runtime::configured;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_os::fs::{Durability, write_private_if_changed};
use rustix::process::{Signal, getpid, kill_process};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

/// Interval between checks of the mounted Secret. The kubelet takes up to a minute to update it.
const SECRET_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between attempts to create missing archives.
const CREATE_RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum delay of the start while the discovery container has no result.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Environment variables of the pod that are substituted into the configuration.
const POD_VARIABLES: [&str; 2] = ["NODE_IP", "POD_IP"];

/// Run the agent inside a pod that the operator created.
#[derive(Debug, ClapArgs)]
pub(crate) struct PodArgs {}

pub(super) fn run(context: &Context, _: &PodArgs) -> Result<(), Failure> {
    logging::set_mode(Mode::Service(LogFormat::Text));
    let (from, to) = (Path::new(SECRET_MOUNT_PATH), Path::new(CONFIG_DIR));
    let take = move || sync_mounted_files(from, to, &|name| std::env::var(name).ok());
    take().map_err(|error| Failure::io("copying the operator's configuration to", to, &error))?;
    if rustix::process::geteuid().is_root()
        && let Err(error) = install_binary(&Path::new(STATE_DIR).join("bin"))
    {
        log(Level::Warning, format!("cannot copy the rekindle binary to the node: {error}"));
    }
    thread::spawn(move || {
        loop {
            thread::sleep(SECRET_POLL_INTERVAL);
            match take() {
                // SIGHUP makes the agent reload its configuration.
                Ok(true) => _ = kill_process(getpid(), Signal::HUP),
                Ok(false) => {}
                Err(error) => {
                    log(Level::Warning, format!("cannot check for configuration updates: {error}"));
                }
            }
        }
    });
    wait_for_discovery();
    thread::spawn(|| create_archives(Path::new(CONFIG_DIR)));
    let args = AgentArgs {
        command: None,
        check: false,
        strict: false,
        schema: false,
        reference: false,
        log_format: LogFormat::Text,
    };
    agent::run(context, &args, Some(&Path::new(CONFIG_DIR).join(CONFIG_KEY)), None)
}

/// Waits for the first result of the discovery container, so that the first jobs do not fail.
fn wait_for_discovery() {
    let Some(directory) = std::env::var_os(EXPORT_VAR) else { return };
    let started = Instant::now();
    while !Path::new(&directory).join(EXPORT_FILE).exists() && started.elapsed() < DISCOVERY_TIMEOUT
    {
        thread::sleep(Duration::from_millis(100));
    }
}

/// Replaces each cluster's `manifest` with a search. In the pod, that reads the result of the
/// discovery container. A command on the node searches the node itself.
fn use_discovery(config: &str) -> io::Result<String> {
    let mut config: serde_json::Value = serde_json::from_str(config)?;
    let clusters = config.get_mut("clusters").and_then(|clusters| clusters.as_array_mut());
    for cluster in clusters.into_iter().flatten().filter_map(|it| it.as_object_mut()) {
        if cluster.remove("manifest").is_some() {
            cluster.insert("localEtcd".to_owned(), "auto".into());
        }
    }
    Ok(serde_json::to_string_pretty(&config)?)
}

fn log(level: Level, text: String) {
    logging::log(LogLine { level, cluster: None, job: None, text });
}

/// Copies the mounted files from `from` to `to`, and returns whether any of them changed. The
/// configuration is written last, because it refers to the other files.
pub(super) fn sync_mounted_files(
    from: &Path,
    to: &Path,
    env: &dyn Fn(&str) -> Option<String>,
) -> io::Result<bool> {
    // The kubelet switches to a new version atomically by replacing this symlink.
    let from = fs::canonicalize(from.join("..data")).unwrap_or_else(|_| from.to_owned());
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if !name.starts_with("..") {
            files.insert(name, fs::read(entry.path())?);
        }
    }
    let config = files.remove(CONFIG_KEY).ok_or_else(|| {
        io::Error::other(format!("{CONFIG_KEY} is missing from the mounted Secret"))
    })?;
    let mut config = String::from_utf8_lossy(&config).into_owned();
    for name in POD_VARIABLES {
        config = config.replace(&format!("${{{name}}}"), &env(name).unwrap_or_default());
    }
    if env(EXPORT_VAR).is_some() {
        config = use_discovery(&config)?;
    }
    fs::DirBuilder::new().recursive(true).mode(0o700).create(to)?;
    let mut is_new = false;
    for (name, value) in &files {
        is_new |= write_private_if_changed(&to.join(name), value, Durability::Synced)?;
    }
    is_new |=
        write_private_if_changed(&to.join(CONFIG_KEY), config.as_bytes(), Durability::Synced)?;
    for entry in fs::read_dir(to)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name != CONFIG_KEY && !files.contains_key(&name) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(is_new)
}

/// Copies this binary to the node, for recoveries in which nothing can be downloaded. It always
/// copies, because an older binary may look the same.
fn install_binary(folder: &Path) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    let part = folder.join("rekindle.part");
    let copied = fs::copy(std::env::current_exe()?, &part)
        .and_then(|_| fs::File::open(&part)?.sync_all())
        .and_then(|()| fs::rename(&part, folder.join("rekindle")));
    if copied.is_err() {
        let _ = fs::remove_file(&part);
    }
    copied
}

/// Creates new archives as soon as their storage is reachable. Concurrent agents do not conflict,
/// because an archive can be created only once. An archive that has had backups is never created again.
fn create_archives(config_dir: &Path) {
    let (mut there, mut mounted) = (BTreeSet::new(), BTreeMap::new());
    loop {
        let archives = fs::read(config_dir.join(ARCHIVES_KEY)).unwrap_or_default();
        let archives: Vec<Archive> = serde_json::from_slice(&archives).unwrap_or_default();
        for archive in
            archives.into_iter().filter(|it| !there.contains(&it.place)).collect::<Vec<_>>()
        {
            match create_archive(config_dir, &archive) {
                Ok(()) => _ = there.insert(archive.place),
                Err(why) => {
                    // Log an error only when it differs from the previous one.
                    if mounted.insert(archive.place.clone(), why.clone()).as_ref() != Some(&why) {
                        let text = format!(
                            "cannot create archive {} yet, will retry: {why}",
                            archive.place
                        );
                        log(Level::Warning, text);
                    }
                }
            }
        }
        thread::sleep(CREATE_RETRY_INTERVAL);
    }
}

fn create_archive(config_dir: &Path, archive: &Archive) -> Result<(), String> {
    let file = config_dir.join(CONFIG_KEY);
    let config = configured::read(&file).map_err(|failure| failure.message)?;
    let cluster = config.cluster(Some(&archive.cluster));
    let found = cluster.and_then(|it| it.archive(&archive.place));
    let found = found.ok_or("the archive is not in the agent's configuration")?;
    if open_configured(found).is_ok() {
        return Ok(());
    }
    let spool = cluster.map(|cluster| config.spool_dir_of(cluster)).unwrap_or_default();
    KeyPin::ensure_not_pinned(&spool, &archive.place).map_err(|failure| failure.message)?;
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let mut init = Command::new(program);
    init.args([
        "archive",
        "init",
        &archive.place,
        "--config-cluster",
        &archive.cluster,
        "--config",
    ]);
    init.arg(file).args(archive.is_single_writer.then_some("--single-writer"));
    match &archive.recipients[..] {
        [] => _ = init.arg("--unencrypted"),
        all => _ = init.args(all.iter().map(|it| format!("--recipient={it}"))),
    }
    let made = init.output().map_err(|error| error.to_string())?;
    if made.status.success() {
        log(Level::Info, format!("created archive {}", archive.place));
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&made.stderr);
    Err(stderr.split_whitespace().collect::<Vec<_>>().join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_plane_agents_use_discovery() {
        assert_eq!(EXPORT_VAR, rekindle_operator::nodes::EXPORT_VAR);
        let given = r#"{"clusters": [{"manifest": "/etc/kubernetes/manifests/etcd.yaml"}, {}]}"#;
        let config: serde_json::Value = use_discovery(given).unwrap().parse().unwrap();
        assert_eq!(config["clusters"], serde_json::json!([{"localEtcd": "auto"}, {}]));
    }

    #[test]
    fn copies_mounted_files_and_substitutes_variables() {
        let folder = tempfile::tempdir().unwrap();
        let (from, to) = (folder.path().join("from"), folder.path().join("to"));
        fs::create_dir_all(from.join("..v1")).unwrap();
        std::os::unix::fs::symlink("..v1", from.join("..data")).unwrap();
        fs::write(from.join("..v1/config.json"), "at ${NODE_IP}, ${OTHER}").unwrap();
        fs::write(from.join("..v1/a.key"), "secret").unwrap();
        let env = |name: &str| (name == "NODE_IP").then(|| "10.0.0.1".to_owned());
        assert!(sync_mounted_files(&from, &to, &env).unwrap());
        assert!(!sync_mounted_files(&from, &to, &env).unwrap(), "nothing has changed");
        let read = |name: &str| fs::read_to_string(to.join(name)).unwrap();
        assert_eq!((&*read("config.json"), &*read("a.key")), ("at 10.0.0.1, ${OTHER}", "secret"));
        let mode = std::os::unix::fs::PermissionsExt::mode(
            &fs::metadata(to.join("a.key")).unwrap().permissions(),
        );
        assert_eq!(mode & 0o777, 0o600);
        fs::remove_file(from.join("..v1/a.key")).unwrap();
        sync_mounted_files(&from, &to, &env).unwrap();
        assert!(!to.join("a.key").exists(), "a removed key must be deleted");
        fs::remove_file(from.join("..v1/config.json")).unwrap();
        assert!(sync_mounted_files(&from, &to, &env).is_err());
        assert!(to.join("config.json").exists(), "the last configuration must be kept");
    }
}
