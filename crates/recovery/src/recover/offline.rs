//! `recover --members`: creates a data directory for each host to copy manually, with instructions.

use crate::engine::{Backup, RecoverOptions};
use rekindle_etcd::InitialCluster;
use rekindle_ops::restore::data_dir::{RESTART_NODES_ADVICE, RestoreOptions, restore};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::source::LossOptions;
use rekindle_os::command::{ShellCommand, quote_for_display};
use rekindle_os::text::escape_controls;
use std::fmt::Write;
use std::path::{Path, PathBuf};

/// The data directory that the instructions use without `--data-dir`.
const DEFAULT_DATA_DIR: &str = "/var/lib/etcd";

/// Restores each member into a subdirectory of `directory`, and writes its instructions next to it.
pub(super) fn write_member_dirs(
    context: &Context,
    options: &RecoverOptions,
    directory: &Path,
) -> Result<(), Failure> {
    let initial_cluster = options.offline.initial_cluster.as_deref().unwrap_or_default();
    let cluster = InitialCluster::parse(initial_cluster).map_err(|error| {
        Failure::usage(format!("invalid --initial-cluster: {error}"))
            .remedy("list all members: --initial-cluster m1=https://10.0.0.1:2380,m2=...")
    })?;
    let backup =
        Backup::open(context, options, options.store.source_path(options.source.as_deref())?)?;
    backup.omissions.ensure_accepted(options.data.accept_loss)?;
    let (source, source_wal_dir) = match &backup.directory {
        Some(data_dir) => (Some(data_dir.path.clone()), data_dir.wal.clone()),
        None => {
            let named = Some(PathBuf::from(&*backup.name)).filter(|path| path.is_file());
            (backup.restore.source.clone().or(named).or_else(|| backup.file.clone()), None)
        }
    };
    let mut restore_options = RestoreOptions {
        source,
        source_wal_dir,
        loss: LossOptions {
            accept_loss: options.data.accept_loss,
            allow_wal_loss: options.data.allow_wal_loss,
        },
        dry_run: options.dry_run,
        ..backup.restore_options(options)
    };
    restore_options.target.members = Some(directory.to_owned());
    restore_options.target.initial_cluster = Some(initial_cluster.to_owned());
    restore_options.checks.allow_live_peers = options.offline.allow_live_peers;
    restore(context, &restore_options)?;
    if options.dry_run {
        return Ok(());
    }
    let names: Vec<_> = cluster.iter().map(|(name, _)| name).collect();
    for name in &names {
        let path = directory.join(format!("{name}.txt"));
        let text = instructions(options, directory, name, initial_cluster);
        std::fs::write(&path, text).map_err(|error| Failure::io("writing", &path, &error))?;
    }
    let listed =
        names.iter().map(|name| directory.join(format!("{name}.txt")).display().to_string());
    context.print(&format!(
        "The commands to run on each host are in: {}\n",
        listed.collect::<Vec<_>>().join(", ")
    ))
}

fn instructions(
    options: &RecoverOptions,
    directory: &Path,
    name: &str,
    initial_cluster: &str,
) -> String {
    let (data, wal) = quoted_directories(options);
    let mut text = format!(
        "# Commands for the host of {}. Finish each step on all hosts before you start the \
         next.\n# Existing data is moved aside, and nothing is deleted.\n",
        escape_controls(name)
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
    add("2. Move any existing data aside.", &move_aside_commands(options));
    let from = directory.join(name).join("member");
    add(
        "3. Copy the restored data to this host. Run this on the host where it was restored:",
        &[format!(
            "{} root@HOST:{data}/",
            ShellCommand::new("rsync").arg("-a").location(from.display())
        )],
    );
    let mut ownership = vec![format!("chown -R --reference={data} {data}/member")];
    if let Some(wal) = wal {
        ownership.push(format!("mv {data}/member/wal/* {wal}/ && rmdir {data}/member/wal"));
    }
    add(
        "   Make the owner of the data directory also own the copied files (if the directory is \
         new, first run chown etcd:etcd on it):",
        &ownership,
    );
    add(
        "4. If etcd's unit or manifest sets these flags, they must have these values:",
        &[
            format!("--name={}", quote_for_display(name)),
            format!("--initial-cluster={}", quote_for_display(initial_cluster)),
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
            "rekindle check --deep --force-hash-scan --endpoints ...".to_owned(),
            format!("mv /etc/kubernetes/stopped/*.yaml {manifests}/"),
        ],
    );
    add(&format!("7. With Kubernetes, {RESTART_NODES_ADVICE}."), &[]);
    text
}

/// The data directory and the WAL directory as shell words, to which a script can append a path.
fn quoted_directories(options: &RecoverOptions) -> (String, Option<String>) {
    let quote = |path: &Path| quote_for_display(&path.to_string_lossy());
    let data = options.member.data_dir.as_deref().unwrap_or(Path::new(DEFAULT_DATA_DIR));
    (quote(data), options.member.wal_dir.as_deref().map(quote))
}

fn move_aside_commands(options: &RecoverOptions) -> Vec<String> {
    let (data, wal) = quoted_directories(options);
    // Stay inside the data directory, which may be a mount point.
    let aside = format!("{data}/member.before");
    let mut set_aside = vec![
        format!("mkdir -p -m 700 {data}"),
        format!("[ ! -e {data}/member ] || mv {data}/member {aside}"),
    ];
    set_aside.extend(wal.iter().flat_map(|wal| {
        [
            format!("mkdir -p -m 700 {wal}/before"),
            format!("find {wal} -maxdepth 1 -name '*.wal' -exec mv {{}} {wal}/before/ ';'"),
        ]
    }));
    set_aside
}
