//! Flags that describe this host's etcd member.

use clap::Args as ClapArgs;
use rekindle_recovery::member::MemberOptions;
use std::path::PathBuf;

const HEADING: &str = "Local etcd member";

/// Flags that describe this host's etcd member. A static pod manifest or the configuration's
/// `member` can supply the same settings.
#[derive(Clone, Debug, Default, ClapArgs)]
pub(crate) struct MemberArgs {
    /// Name of the etcd member on this host
    #[arg(long, help_heading = HEADING)]
    pub name: Option<String>,
    /// Data directory of the member
    #[arg(long, value_name = "DIR", help_heading = HEADING)]
    pub data_dir: Option<PathBuf>,
    /// WAL directory of the member, if it is outside the data directory
    #[arg(long, value_name = "DIR", help_heading = HEADING)]
    pub wal_dir: Option<PathBuf>,
    /// Peer URLs of the member, separated by commas
    #[arg(long, value_name = "URLS", help_heading = HEADING)]
    pub initial_advertise_peer_urls: Option<String>,
    /// systemd unit that runs etcd
    #[arg(long, value_name = "UNIT", conflicts_with_all = ["start_command", "stop_command"], help_heading = HEADING)]
    pub unit: Option<String>,
    /// Shell command that starts etcd. It receives etcd's settings in ETCD_INITIAL_CLUSTER and
    /// similar variables
    #[arg(long, value_name = "COMMAND", requires = "stop_command", help_heading = HEADING)]
    pub start_command: Option<String>,
    /// Shell command that stops etcd and prevents automatic restarts
    #[arg(long, value_name = "COMMAND", requires = "start_command", help_heading = HEADING)]
    pub stop_command: Option<String>,
}

impl From<&MemberArgs> for MemberOptions {
    fn from(args: &MemberArgs) -> Self {
        let MemberArgs {
            name,
            data_dir,
            wal_dir,
            initial_advertise_peer_urls,
            unit,
            start_command,
            stop_command,
        } = args;
        Self {
            name: name.clone(),
            data_dir: data_dir.clone(),
            wal_dir: wal_dir.clone(),
            initial_advertise_peer_urls: initial_advertise_peer_urls.clone(),
            unit: unit.clone(),
            start_command: start_command.clone(),
            stop_command: stop_command.clone(),
        }
    }
}
