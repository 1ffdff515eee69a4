//! The commands. Each defines its flags, calls a workflow and prints the result.

pub(crate) mod agent;
pub(crate) mod archive;
pub(crate) mod auto_recovery;
pub(crate) mod browse;
pub(crate) mod capture;
pub(crate) mod check;
pub(crate) mod convert;
pub(crate) mod defragment;
pub(crate) mod doctor;
pub(crate) mod drill;
pub(crate) mod etcdctl;
pub(crate) mod hashkv;
pub(crate) mod host_files;
pub(crate) mod import;
pub(crate) mod init;
pub(crate) mod on_host;
pub(crate) mod operator;
pub(crate) mod prune_snapshots;
pub(crate) mod put_back;
pub(crate) mod rebuild;
pub(crate) mod reconfigure;
pub(crate) mod records;
pub(crate) mod recover;
pub(crate) mod replace;
pub(crate) mod restore;
pub(crate) mod runbook;
pub(crate) mod salvage;
pub(crate) mod save;
pub(crate) mod status;
pub(crate) mod top;
pub(crate) mod undo;

use agent::AgentArgs;
use archive::ArchiveArgs;
use auto_recovery::AutoRecoveryArgs;
use browse::{DiffArgs, GetArgs, HistoryArgs, KeysArgs};
use capture::CaptureArgs;
use check::CheckArgs;
use clap::{Args as ClapArgs, CommandFactory, Parser, Subcommand};
use clap_complete::Shell;
use convert::ConvertArgs;
use defragment::DefragmentArgs;
use doctor::DoctorArgs;
use drill::DrillArgs;
use etcdctl::{AlarmCommand, DefragArgs, EndpointCommand, MemberCommand, SnapshotCommand};
use hashkv::HashkvArgs;
use host_files::{RestoreFilesArgs, SaveFilesArgs};
use init::SetupArgs;
use on_host::OnHostArgs;
use operator::OperatorArgs;
use prune_snapshots::PruneSnapshotsArgs;
use put_back::PutBackArgs;
use rebuild::RebuildArgs;
use reconfigure::ReconfigureArgs;
use records::RecordsArgs;
use recover::RecoverArgs;
use rekindle_ops::runtime::context::KeyPrecedence;
use replace::ReplaceArgs;
use restore::RestoreArgs;
use runbook::RunbookArgs;
use salvage::SalvageArgs;
use save::SaveArgs;
use status::StatusArgs;
use std::path::PathBuf;
use top::TopArgs;
use undo::UndoArgs;

/// Backup, point-in-time recovery and disaster recovery for etcd.
#[derive(Debug, Parser)]
#[command(version = env!("REKINDLE_VERSION"), disable_help_subcommand = true, max_term_width = 100)]
#[command(
    after_help = "Exit codes: 0 success, 1 failure, 2 usage error, 3 corrupt data, 4 refused for \
                  safety, 5 temporary failure (try again), 6 not found, 130 interrupted."
)]
pub(crate) struct Args<C: Subcommand = Command> {
    /// Agent configuration file. It supplies the endpoints, certificates, storage settings and keys
    /// that flags do not give. The archive argument can then be left out, or shortened to @POINT.
    /// [default: /etc/rekindle/config.yaml, for commands that repair or inspect its cluster or read its backups]
    #[arg(long, global = true, value_name = "FILE", help_heading = "Configuration")]
    pub config: Option<PathBuf>,
    /// Cluster to use, if the configuration has more than one.
    #[arg(long, global = true, value_name = "NAME", help_heading = "Configuration")]
    pub config_cluster: Option<String>,
    /// A note about the configuration file that was found without `--config`.
    #[arg(skip)]
    pub config_note: Option<String>,
    #[arg(skip)]
    pub key_precedence: KeyPrecedence,
    /// Set if the command names none of several configured archives. It then has the first.
    #[arg(skip)]
    pub several_archives: Option<crate::several_archives::SeveralArchives>,
    #[command(flatten)]
    pub log: crate::logging::LogArgs,
    #[command(subcommand)]
    pub command: C,
}

/// Defines [`Command`], and [`with_commands`] for the same variants.
macro_rules! commands {
    ($($(#[$($attribute:tt)*])* $name:ident $(($($arguments:tt)*))?,)*) => {
        #[derive(Debug, Subcommand)]
        pub(crate) enum Command {
            $($(#[$($attribute)*])* $name $(($($arguments)*))?,)*
        }

        /// The definition of [`Args`], with only the commands that one of `words` names. Defining
        /// the flags of all commands would be most of the work of a short run.
        pub(crate) fn with_commands(words: &[&str]) -> clap::Command {
            #[derive(Subcommand)]
            enum NoCommand {}

            let mut root = Args::<NoCommand>::command();
            $({
                #[derive(Subcommand)]
                #[allow(dead_code, reason = "the arguments are parsed into Command")]
                enum OneCommand {
                    $(#[$($attribute)*])* $name $(($($arguments)*))?,
                }
                if words.iter().any(|word| OneCommand::has_subcommand(word)) {
                    root = OneCommand::augment_subcommands(root);
                }
            })*
            root
        }
    };
}

commands! {
    Init(Box<SetupArgs>),
    Save(Box<SaveArgs>),
    Capture(Box<CaptureArgs>),
    Status(StatusArgs),
    Hashkv(HashkvArgs),
    Restore(Box<RestoreArgs>),
    Keys(Box<KeysArgs>),
    Get(Box<GetArgs>),
    History(Box<HistoryArgs>),
    Diff(Box<DiffArgs>),
    Undo(Box<UndoArgs>),
    PutBack(Box<PutBackArgs>),
    Archive(ArchiveArgs),
    Drill(Box<DrillArgs>),
    Runbook(RunbookArgs),
    Convert(ConvertArgs),
    Check(Box<CheckArgs>),
    Doctor(Box<DoctorArgs>),
    Replace(Box<ReplaceArgs>),
    Reconfigure(Box<ReconfigureArgs>),
    Recover(Box<RecoverArgs>),
    Rebuild(Box<RebuildArgs>),
    Salvage(Box<SalvageArgs>),
    #[command(hide = true)]
    OnHost(Box<OnHostArgs>),
    #[command(name = "unattended")]
    AutoRecovery(AutoRecoveryArgs),
    Defragment(Box<DefragmentArgs>),
    SaveFiles(Box<SaveFilesArgs>),
    RestoreFiles(Box<RestoreFilesArgs>),
    Agent(AgentArgs),
    Top(TopArgs),
    Operator(Box<OperatorArgs>),
    Records(RecordsArgs),
    PruneSnapshots(Box<PruneSnapshotsArgs>),
    /// Save, check or restore a snapshot: the same as rekindle save, status and restore.
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// List the members of a cluster, as etcdctl does.
    #[command(subcommand)]
    Member(MemberCommand),
    /// Query the status, health or HashKV of endpoints, as etcdctl does.
    #[command(subcommand)]
    Endpoint(EndpointCommand),
    /// List the alarms of a cluster, as etcdctl does.
    #[command(subcommand)]
    Alarm(AlarmCommand),
    Defrag(Box<DefragArgs>),
    /// Print the version.
    Version,
    Completion(CompletionArgs),
    #[command(hide = true)]
    Manual(ManualArgs),
}

/// Print a shell completion script.
///
/// For bash: rekindle completion bash > /etc/bash_completion.d/rekindle
#[derive(Debug, ClapArgs)]
pub(crate) struct CompletionArgs {
    /// Shell to generate the script for.
    pub shell: Shell,
}

/// Print a reference of all commands, or write their man pages.
#[derive(Debug, ClapArgs)]
pub(crate) struct ManualArgs {
    /// Write a man page for each command into this directory.
    #[arg(long, value_name = "DIR")]
    pub man: Option<PathBuf>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn save_help_lists_every_variable() {
        let mut command = with_commands(&["save"]);
        let help = command.find_subcommand_mut("save").unwrap().render_help().to_string();
        let (source, _tests) =
            include_str!("../../../ops/src/access/cluster.rs").split_once("#[cfg(test)]").unwrap();
        let quoted = source.split('"').filter(|text| {
            text.len() > 2
                && text.chars().all(|letter| letter.is_ascii_uppercase() || letter == '_')
        });
        let names: Vec<_> =
            quoted.filter(|name| !["DISCOVERY_SRV", "TRUE", "FALSE"].contains(name)).collect();
        assert!(names.len() >= 12, "{names:?}");
        for name in names {
            assert!(help.contains(&format!("ETCDCTL_{name}")), "{name} in {help}");
        }
    }
}
