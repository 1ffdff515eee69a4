//! What an agent's pod runs: the agent, with what the operator has told it last.
//!
//! What is told lies in a volume; it is copied to where the agent remembers, which on a control-plane node is a directory of the
//! node. So a person finds there, whatever is left of Kubernetes, the configuration with its certificates and keys, and this very
//! program: `/var/lib/rekindle/bin/rekindle recover --config /var/lib/rekindle/config.yaml`.

use crate::agent::{self, AgentArgs, LogFormat, say};
use crate::archive::open_configured;
use crate::configured;
use crate::failure::Failure;
use clap::Args as ClapArgs;
use rekindle_agent::guard::{Level, LogLine};
use rekindle_operator::desired::{ARCHIVES, CONFIG};
use rekindle_operator::orders::{Archive, GIVEN, STATE};
use rekindle_operator::workloads::MOUNTED;
use rustix::process::{Signal, getpid, kill_process};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::process::Command;
use std::thread;
use std::time::Duration;

/// A changed volume is seen within this time; the kubelet takes up to a minute to change one.
const LOOKS_EVERY: Duration = Duration::from_secs(2);
/// An archive that could not be made is tried again.
const MAKES_EVERY: Duration = Duration::from_secs(10);
/// What stands for something that only the pod knows.
const OF_POD: [&str; 2] = ["NODE_IP", "POD_IP"];

/// Run the agent inside a pod that the operator created.
#[derive(Debug, ClapArgs)]
pub(crate) struct PodArgs {}

pub(super) fn run(_: &PodArgs) -> Result<(), Failure> {
    let (from, to) = (Path::new(MOUNTED), Path::new(GIVEN));
    let take = move || take(from, to, &|name| std::env::var(name).ok());
    take().map_err(|error| Failure::io("copying the operator's configuration to", to, &error))?;
    if rustix::process::geteuid().is_root()
        && let Err(error) = leave_program(&Path::new(STATE).join("bin"))
    {
        tell(Level::Warning, format!("cannot copy the rekindle binary to the node: {error}"));
    }
    thread::spawn(move || {
        loop {
            thread::sleep(LOOKS_EVERY);
            match take() {
                // The agent reads its configuration anew.
                Ok(true) => _ = kill_process(getpid(), Signal::HUP),
                Ok(false) => {}
                Err(error) => {
                    tell(Level::Warning, format!("cannot check for configuration updates: {error}"))
                }
            }
        }
    });
    thread::spawn(|| make_archives(Path::new(GIVEN)));
    let args = AgentArgs {
        command: None,
        check: false,
        schema: false,
        reference: false,
        log_format: LogFormat::Text,
    };
    agent::run(&args, Some(&Path::new(GIVEN).join(CONFIG)), None)
}

fn tell(level: Level, text: String) {
    say(LogFormat::Text, &LogLine { level, cluster: None, job: None, text });
}

/// Copies what is told to where it is kept; whether any of it is new. The configuration comes last, for it names the others.
fn take(from: &Path, to: &Path, env: &dyn Fn(&str) -> Option<String>) -> io::Result<bool> {
    // The kubelet puts all of a new version in place at once, by this link.
    let from = fs::canonicalize(from.join("..data")).unwrap_or_else(|_| from.to_owned());
    let mut told = BTreeMap::new();
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if !name.starts_with("..") {
            told.insert(name, fs::read(entry.path())?);
        }
    }
    let config = told
        .remove(CONFIG)
        .ok_or_else(|| io::Error::other(format!("{CONFIG} is missing from the mounted Secret")))?;
    let mut config = String::from_utf8_lossy(&config).into_owned();
    for name in OF_POD {
        config = config.replace(&format!("${{{name}}}"), &env(name).unwrap_or_default());
    }
    fs::DirBuilder::new().recursive(true).mode(0o700).create(to)?;
    let mut is_new = false;
    for (name, value) in &told {
        is_new |= put(&to.join(name), value)?;
    }
    is_new |= put(&to.join(CONFIG), config.as_bytes())?;
    for entry in fs::read_dir(to)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name != CONFIG && !told.contains_key(&name) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(is_new)
}

/// Writes a file, if it is not that already.
fn put(path: &Path, value: &[u8]) -> io::Result<bool> {
    if fs::read(path).is_ok_and(|old| old == value) {
        return Ok(false);
    }
    // No file that is told has such a name.
    let part = path.with_file_name(".part");
    let _ = fs::remove_file(&part);
    let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&part)?;
    file.write_all(value)?;
    file.sync_all()?;
    fs::rename(part, path)?;
    Ok(true)
}

/// Leaves this program where a person finds it when nothing can be downloaded any more; what an older one has left may look like it.
fn leave_program(folder: &Path) -> io::Result<()> {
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

/// Makes archives that are missing, whenever their stores can be reached. Agents that begin at once do not get in each other's
/// way: an archive is made once.
fn make_archives(given: &Path) {
    let (mut there, mut told) = (BTreeSet::new(), BTreeMap::new());
    loop {
        let wanted = fs::read(given.join(ARCHIVES)).unwrap_or_default();
        let wanted: Vec<Archive> = serde_json::from_slice(&wanted).unwrap_or_default();
        for archive in
            wanted.into_iter().filter(|it| !there.contains(&it.place)).collect::<Vec<_>>()
        {
            match make(given, &archive) {
                Ok(()) => _ = there.insert(archive.place),
                Err(why) => {
                    // Once, until it is something else.
                    if told.insert(archive.place.clone(), why.clone()).as_ref() != Some(&why) {
                        let text = format!(
                            "cannot create archive {} yet, will retry: {why}",
                            archive.place
                        );
                        tell(Level::Warning, text);
                    }
                }
            }
        }
        thread::sleep(MAKES_EVERY);
    }
}

fn make(given: &Path, archive: &Archive) -> Result<(), String> {
    let file = given.join(CONFIG);
    let config = configured::read(&file).map_err(|failure| failure.what)?;
    let cluster = config.cluster(Some(&archive.cluster));
    let found = cluster.and_then(|it| it.archive(&archive.place));
    let found = found.ok_or("the archive is not in the agent's configuration")?;
    if open_configured(found).is_ok() {
        return Ok(());
    }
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
    init.arg(file);
    match &archive.recipients[..] {
        [] => _ = init.arg("--unencrypted"),
        all => _ = init.args(all.iter().map(|it| format!("--recipient={it}"))),
    }
    let made = init.output().map_err(|error| error.to_string())?;
    if made.status.success() {
        tell(Level::Info, format!("created archive {}", archive.place));
        return Ok(());
    }
    let said = String::from_utf8_lossy(&made.stderr);
    Err(said.split_whitespace().collect::<Vec<_>>().join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_told_is_kept_and_filled_in() {
        let folder = tempfile::tempdir().unwrap();
        let (from, to) = (folder.path().join("from"), folder.path().join("to"));
        fs::create_dir_all(from.join("..v1")).unwrap();
        std::os::unix::fs::symlink("..v1", from.join("..data")).unwrap();
        fs::write(from.join("..v1/config.json"), "at ${NODE_IP}, ${OTHER}").unwrap();
        fs::write(from.join("..v1/a.key"), "secret").unwrap();
        let env = |name: &str| (name == "NODE_IP").then(|| "10.0.0.1".to_owned());
        assert!(take(&from, &to, &env).unwrap());
        assert!(!take(&from, &to, &env).unwrap(), "nothing has changed");
        let read = |name: &str| fs::read_to_string(to.join(name)).unwrap();
        assert_eq!((&*read("config.json"), &*read("a.key")), ("at 10.0.0.1, ${OTHER}", "secret"));
        let mode = std::os::unix::fs::PermissionsExt::mode(
            &fs::metadata(to.join("a.key")).unwrap().permissions(),
        );
        assert_eq!(mode & 0o777, 0o600);
        fs::remove_file(from.join("..v1/a.key")).unwrap();
        take(&from, &to, &env).unwrap();
        assert!(!to.join("a.key").exists(), "a removed key must be deleted");
        fs::remove_file(from.join("..v1/config.json")).unwrap();
        assert!(take(&from, &to, &env).is_err());
        assert!(to.join("config.json").exists(), "the last configuration must be kept");
    }
}
