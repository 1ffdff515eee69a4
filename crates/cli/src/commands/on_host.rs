//! `rekindle on-host`: parses the step that a coordinating host sends, and runs it.

use super::{Args, Command};
use crate::args::member::MemberArgs;
use clap::{Args as ClapArgs, Parser, Subcommand, ValueEnum};
use rekindle_config::parse_duration;
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::options::ConnectOptions;
use rekindle_ops::restore::RestoreOptions;
use rekindle_recovery::member::{HostStep, StateAfterUndo, run_step};
use rekindle_recovery::recover::transport::RECEIVED_SOURCE;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Default timeout for the etcd process to appear after a start.
const DEFAULT_START_TIMEOUT: &str = "60s";

/// Run one recovery step on this host (used by `rekindle recover`, locally and over ssh)
#[derive(Debug, ClapArgs)]
pub(crate) struct OnHostArgs {
    #[command(subcommand)]
    pub step: StepCommand,
    #[command(flatten)]
    pub member: MemberArgs,
    #[command(flatten)]
    pub connect: ConnectOptions,
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum StepCommand {
    /// Print the state of this host's member as JSON
    Look {
        /// ID of the recovery
        #[arg(long)]
        id: String,
        /// Also count the keys that changed after this revision
        #[arg(long)]
        since: Option<i64>,
        /// Inspect the data even if etcd is running, so that a plan can be shown without stopping
        /// etcd
        #[arg(long)]
        beside_etcd: bool,
    },
    /// Print, as JSON, the etcd flags that would change for this --initial-cluster
    Compare {
        #[arg(long)]
        initial_cluster: String,
    },
    /// Stop etcd and fence its data directory, so that etcd cannot start on it
    Fence {
        #[arg(long)]
        id: String,
    },
    /// Check that this host can open the backup
    Read {
        /// Source and flags for `rekindle restore`
        #[arg(last = true, allow_hyphen_values = true)]
        restore: Vec<OsString>,
    },
    /// Write the member's old database to standard output, as a snapshot
    Send {
        #[arg(long)]
        id: String,
        /// etcd binary that first applies the entries that are only in the WAL
        #[arg(long)]
        etcd: Option<PathBuf>,
        /// Timeout for applying the write-ahead log (WAL) entries to the database
        #[arg(long = "ready-timeout", alias = "serves-within", value_name = "DURATION", value_parser = parse_duration, default_value = DEFAULT_START_TIMEOUT)]
        serves_within: Duration,
    },
    /// Read a database from standard input, and keep it for the `stage` step
    Receive {
        #[arg(long)]
        id: String,
    },
    /// Restore into a staging directory next to the fenced data directory
    Stage {
        #[arg(long)]
        id: String,
        /// Label of the backup being restored. A resumed recovery uses the label to check that the
        /// backup is the same
        #[arg(long)]
        from: String,
        #[arg(long)]
        initial_cluster: String,
        /// Source and flags for `rekindle restore`
        #[arg(last = true, allow_hyphen_values = true)]
        restore: Vec<OsString>,
    },
    /// Move the restored data into place and start etcd
    Open {
        #[arg(long)]
        id: String,
        #[arg(long)]
        initial_cluster: String,
        /// Timeout for the etcd process to start
        #[arg(long = "ready-timeout", alias = "serves-within", value_name = "DURATION", value_parser = parse_duration, default_value = DEFAULT_START_TIMEOUT)]
        serves_within: Duration,
    },
    /// Start etcd with its existing data, if that data is intact
    Start {
        /// Timeout for the etcd process to start
        #[arg(long = "ready-timeout", alias = "serves-within", value_name = "DURATION", value_parser = parse_duration, default_value = DEFAULT_START_TIMEOUT)]
        serves_within: Duration,
    },
    /// Restart the control-plane components that were stopped together with etcd
    Finish {
        #[arg(long)]
        id: String,
    },
    /// Roll back the recovery on this host
    Undo {
        #[arg(long)]
        id: String,
        /// State of etcd after the rollback
        #[arg(long, value_enum, default_value_t)]
        then: ThenArg,
    },
}

/// See [`StateAfterUndo`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum ThenArg {
    /// Start etcd only if it was running before the recovery
    #[default]
    AsBefore,
    /// Start etcd
    Started,
    /// Keep etcd stopped, and prevent it from starting
    Stopped,
}

impl From<ThenArg> for StateAfterUndo {
    fn from(then: ThenArg) -> Self {
        match then {
            ThenArg::AsBefore => Self::AsBefore,
            ThenArg::Started => Self::Started,
            ThenArg::Stopped => Self::Stopped,
        }
    }
}

pub(crate) fn run(context: &Context, args: &OnHostArgs) -> Result<(), Failure> {
    let OnHostArgs { step, member, connect } = args;
    let step = parse_step(step.clone())?;
    run_step(context, &member.into(), connect, &step, std::io::stdin(), std::io::stdout())
}

fn parse_step(step: StepCommand) -> Result<HostStep, Failure> {
    Ok(match step {
        StepCommand::Look { id, since, beside_etcd } => {
            HostStep::Look { id, since, allow_running: beside_etcd }
        }
        StepCommand::Compare { initial_cluster } => HostStep::Compare { initial_cluster },
        StepCommand::Fence { id } => HostStep::Fence { id },
        StepCommand::Read { restore } => HostStep::Read { restore: parse_restore(restore)? },
        StepCommand::Send { id, etcd, serves_within } => {
            HostStep::Send { id, etcd, ready_timeout: serves_within }
        }
        StepCommand::Receive { id } => HostStep::Receive { id },
        StepCommand::Stage { id, from, initial_cluster, mut restore } => {
            // A released coordinator sends no source when it resumes a recovery.
            if restore.is_empty() {
                restore.push(RECEIVED_SOURCE.into());
            }
            let mut restore = parse_restore(restore)?;
            restore.source.take_if(|source| source == Path::new(RECEIVED_SOURCE));
            HostStep::Stage { id, from, initial_cluster, restore }
        }
        StepCommand::Open { id, initial_cluster, serves_within } => {
            HostStep::Open { id, initial_cluster, ready_timeout: serves_within }
        }
        StepCommand::Start { serves_within } => HostStep::Start { ready_timeout: serves_within },
        StepCommand::Finish { id } => HostStep::Finish { id },
        StepCommand::Undo { id, then } => HostStep::Undo { id, then: then.into() },
    })
}

/// Parses the source and flags of `rekindle restore`.
fn parse_restore(arguments: Vec<OsString>) -> Result<Box<RestoreOptions>, Failure> {
    let line = ["rekindle", "restore"].map(OsString::from).into_iter().chain(arguments);
    let parsed = Args::try_parse_from(line).map_err(|error| Failure::usage(error.to_string()))?;
    match parsed.command {
        Command::Restore(args) => Ok(Box::new(args.options)),
        _ => Err(Failure::usage("internal error: the arguments are not a restore command")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rekindle_recovery::member::MemberOptions;
    use rekindle_recovery::recover::transport::{local_member_args, step_args};

    const RELEASED: &str = include_str!("../../tests/golden/474910f/command-line.txt");

    fn split(line: &str) -> Vec<OsString> {
        line.split_whitespace().map(OsString::from).collect()
    }

    fn parse(arguments: &[OsString]) -> OnHostArgs {
        let line = split("rekindle on-host").into_iter().chain(arguments.iter().cloned());
        match Args::try_parse_from(line).unwrap().command {
            Command::OnHost(args) => *args,
            other => panic!("{other:?}"),
        }
    }

    /// Asserts that the released `command` has all flags in `arguments` under the same spelling.
    fn assert_released(command: &str, arguments: &[OsString]) {
        let prefix = format!("rekindle {command}:");
        let recorded = RELEASED.lines().find_map(|line| line.strip_prefix(&prefix)).unwrap();
        let name =
            |flag: &str| flag.trim_start_matches('!').split(['=', '[']).next().map(str::to_owned);
        let released: Vec<_> = recorded.split_whitespace().map(name).collect();
        let arguments = arguments.iter().map(|argument| argument.to_str().unwrap());
        for flag in arguments.filter(|argument| argument.starts_with("--")) {
            assert!(released.contains(&name(flag)), "{command} {flag}");
        }
    }

    /// Asserts that a step is parsed and sent on unchanged. Returns its arguments.
    fn assert_round_trip(line: &str) -> Vec<OsString> {
        let arguments = split(line);
        assert_eq!(step_args(&parse_step(parse(&arguments).step).unwrap()), arguments);
        arguments
    }

    fn assert_released_round_trip(line: &str) {
        let arguments = assert_round_trip(line);
        let mut parts = arguments.split(|argument| argument == "--");
        assert_released(&format!("on-host {}", arguments[0].display()), parts.next().unwrap());
        assert_released("restore", parts.next().unwrap_or_default());
    }

    #[test]
    fn steps_round_trip_in_the_released_spelling() {
        let archive = format!(
            "s3://b/p --to-revision 7 --timeline t --accept-auth-from latest --skip-hash-check \
             --identity /k1 --identity /k2 --fingerprint {} --endpoint-url https://s3.invalid \
             --region r --store-ca /ca --virtual-host-style --quota-backend-bytes=9",
            "ab".repeat(32)
        );
        let stage = "stage --id r --from label --initial-cluster m=http://m:2380 --";
        for line in [
            "look --id r",
            "look --beside-etcd --id r --since 7",
            "compare --initial-cluster m=http://m:2380",
            "fence --id r",
            &format!("read -- {archive}"),
            "send --id r",
            "send --id r --etcd /bin/etcd --serves-within 1500ms",
            "receive --id r",
            &format!("{stage} {archive} --highest-revision 8 --allow-live-peers"),
            &format!("{stage} - --skip-hash-check --highest-revision 8"),
            "open --id r --initial-cluster m=http://m:2380 --serves-within 120000ms",
            "start --serves-within 1500ms",
            "finish --id r",
            "undo --id r --then as-before",
            "undo --id r --then started",
            "undo --id r --then stopped",
        ] {
            assert_released_round_trip(line);
        }
        // These flags are sent only to hosts that report support for them.
        assert_round_trip(&format!("{stage} - --compact --compact-revision=5"));
        // These flags are sent only if the user gave them.
        assert_round_trip("read -- s3://b/p --old-versions --versions-before 2026-11-20T10:00:00Z");
    }

    #[test]
    fn stage_without_a_source_restores_the_received_database() {
        for source in ["", "-"] {
            let line = format!("stage --id r --from f --initial-cluster c -- {source}");
            let step = parse_step(parse(&split(&line)).step).unwrap();
            assert!(matches!(step, HostStep::Stage { restore, .. } if restore.source.is_none()));
        }
    }

    fn assert_member_round_trip(flags: &str) {
        let args = parse(&split(&format!("{flags} finish --id r")));
        let (member, connect) = (MemberOptions::from(&args.member), args.connect.clone());
        assert_eq!(local_member_args(&member, &connect), split(flags));
        assert_released("on-host", &split(flags));
    }

    #[test]
    fn member_and_connection_flags_round_trip() {
        assert_member_round_trip(
            "--name=m --data-dir=/d --wal-dir=/w --initial-advertise-peer-urls=http://m:2380 \
             --start-command=a --stop-command=b --from-manifest=/m --endpoints=m:2379 \
             --cacert=/ca --cert=/c --key=/k",
        );
        assert_member_round_trip("--unit=etcd.service");
    }

    #[test]
    fn tls_verification_and_timeouts_reach_the_local_step() {
        assert_member_round_trip(
            "--insecure-skip-tls-verify=true --dial-timeout=1ms --command-timeout=2ms \
             --stall-timeout=3ms --keepalive-time=4ms --keepalive-timeout=5ms",
        );
    }

    #[test]
    fn storage_flags_reach_the_restore_on_other_hosts() {
        assert_released_round_trip(
            "read -- s3://b/p --bandwidth 52428800 --object-lock 2592000000ms \
             --object-lock-mode governance",
        );
    }
}
