//! `recover --members`: creates a data directory for each host to copy manually, with instructions.

use super::RecoverArgs;
use super::source::RecoveryBackup;
use crate::args::{Args, Command};
use crate::ops::error::Failure;
use crate::ops::restore;
use crate::output;
use clap::Parser;
use rekindle_etcd::InitialCluster;
use std::ffi::OsString;
use std::fmt::Write;
use std::path::{Path, PathBuf};

/// The data directory that the instructions use without `--data-dir`.
const DEFAULT_DATA_DIR: &str = "/var/lib/etcd";

/// Restores each member into a directory in `folder`, and writes its instructions next to it.
pub(super) fn write_member_dirs(args: &RecoverArgs, folder: &Path) -> Result<(), Failure> {
    let wanted = args.initial_cluster.as_deref().unwrap_or_default();
    let cluster = InitialCluster::parse(wanted).map_err(|fault| {
        Failure::usage(format!("invalid --initial-cluster: {fault}"))
            .remedy("list all members: --initial-cluster m1=https://10.0.0.1:2380,m2=...")
    })?;
    let backup = RecoveryBackup::open(args, args.store.source_path(args.source.as_deref())?)?;
    let mut words: Vec<OsString> = vec!["rekindle".into(), "restore".into()];
    // `restore` gets a file by its path here, not from standard input.
    let directory = backup.directory.map(|it| (it.path, it.wal));
    let named = Some(PathBuf::from(&backup.name)).filter(|path| path.is_file());
    let file = named.or(backup.file);
    let (source, wal) = directory.map_or((file, None), |(path, wal)| (Some(path), wal));
    words.extend(source.map(PathBuf::into_os_string));
    words.extend(wal.into_iter().flat_map(|wal| ["--source-wal-dir".into(), wal.into()]));
    words.extend(super::compaction::user_flags(args));
    words.extend(backup.restore_args.into_iter().filter(|word| word != "-"));
    words.extend(["--members".into(), folder.into(), "--initial-cluster".into(), wanted.into()]);
    words.extend(args.dry_run.then(|| "--dry-run".into()));
    words.extend(args.allow_live_peers.then(|| "--allow-live-peers".into()));
    let parsed = Args::try_parse_from(words).map_err(|error| Failure::usage(error.to_string()))?;
    let Command::Restore(restored) = parsed.command else {
        return Err(Failure::usage("internal error: the arguments are not a restore command"));
    };
    restore::run(&restored)?;
    if args.dry_run {
        return Ok(());
    }
    let names: Vec<_> = cluster.iter().map(|(name, _)| name).collect();
    for name in &names {
        let path = folder.join(format!("{name}.txt"));
        let text = instructions(args, folder, name, wanted);
        std::fs::write(&path, text).map_err(|error| Failure::io("writing", &path, &error))?;
    }
    let listed = names.iter().map(|name| folder.join(format!("{name}.txt")).display().to_string());
    output::print(&format!(
        "The commands to run on each host are in: {}\n",
        listed.collect::<Vec<_>>().join(", ")
    ))
}

fn instructions(args: &RecoverArgs, folder: &Path, name: &str, initial_cluster: &str) -> String {
    let data = args.member.data_dir.as_deref().unwrap_or(Path::new(DEFAULT_DATA_DIR)).display();
    let log = args.member.wal_dir.as_deref().map(Path::display);
    let mut text = format!(
        "# Commands for the host of {name}. Finish each step on all hosts before you start the \
         next.\n# Existing data is moved aside, and nothing is deleted.\n"
    );
    let mut add = |head: &str, lines: &[String]| {
        let _ = writeln!(text, "\n# {head}");
        for line in lines {
            let _ = writeln!(text, "{line}");
        }
    };
    let manifests = "/etc/kubernetes/manifests";
    let pods = "etcd,kube-apiserver,kube-controller-manager,kube-scheduler";
    add(
        "1. Stop etcd and its clients. If etcd runs as a systemd unit:",
        &["systemctl disable --now etcd".to_owned()],
    );
    add(
        "   If etcd runs as a static pod (kube-apiserver takes about 30 seconds to stop):",
        &[
            "mkdir -p /etc/kubernetes/stopped".to_owned(),
            format!("mv {manifests}/{{{pods}}}.yaml /etc/kubernetes/stopped/"),
        ],
    );
    add(
        "   Check that both have stopped. This command must print nothing:",
        &["pgrep -x etcd; pgrep -x kube-apiserver".to_owned()],
    );
    add("2. Move any existing data aside.", &move_aside_commands(args));
    let from = folder.join(name).join("member");
    add(
        "3. Copy the restored data to this host. Run this on the host where it was restored:",
        &[format!("rsync -a {} root@HOST:{data}/", from.display())],
    );
    let mut give = vec![format!("chown -R --reference={data} {data}/member")];
    if let Some(log) = log {
        give.push(format!("mv {data}/member/wal/* {log}/ && rmdir {data}/member/wal"));
    }
    add(
        "   Make the owner of the data directory also own the copied files (if the directory is \
         new, first run chown etcd:etcd on it):",
        &give,
    );
    add(
        "4. If etcd's unit or manifest sets these flags, they must have these values:",
        &[
            format!("--name={name}"),
            format!("--initial-cluster={initial_cluster}"),
            "--initial-cluster-state=existing".to_owned(),
        ],
    );
    add(
        "5. Start etcd on all hosts.",
        &[
            "systemctl enable --now etcd".to_owned(),
            format!("mv /etc/kubernetes/stopped/etcd.yaml {manifests}/    # for a static pod"),
        ],
    );
    add(
        "6. Check that all members are healthy and have the same hash. Only then start the rest \
         of Kubernetes.",
        &[
            "rekindle check --deep --endpoints ...".to_owned(),
            format!("mv /etc/kubernetes/stopped/*.yaml {manifests}/"),
        ],
    );
    text
}

fn move_aside_commands(args: &RecoverArgs) -> Vec<String> {
    let data = args.member.data_dir.as_deref().unwrap_or(Path::new(DEFAULT_DATA_DIR)).display();
    let log = args.member.wal_dir.as_deref().map(Path::display);
    // Stay inside the data directory, which may be a mount point.
    let aside = format!("{data}/member.before");
    let mut set_aside = vec![
        format!("mkdir -p -m 700 {data}"),
        format!("[ ! -e {data}/member ] || mv {data}/member {aside}"),
    ];
    set_aside.extend(log.iter().flat_map(|log| {
        [
            format!("mkdir -p -m 700 {log}/before"),
            format!("find {log} -maxdepth 1 -name '*.wal' -exec mv {{}} {log}/before/ ';'"),
        ]
    }));
    set_aside
}
