//! `rekindle on-host`: runs the step that a coordinating host sends.

use clap::Args as ClapArgs;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::ConnectOptions;
use rekindle_recovery::member::framing::{HEARTBEAT, HEARTBEAT_INTERVAL};
use rekindle_recovery::member::protocol::ensure_same_protocol;
use rekindle_recovery::member::{HostStep, MemberOptions, run_step};
use std::io::Write;

/// Run one recovery step on this host (used by `rekindle recover`, locally and over ssh)
#[derive(Debug, ClapArgs)]
pub(crate) struct OnHostArgs {
    #[command(subcommand)]
    pub step: HostStep,
    /// The protocol number of the coordinating host
    #[arg(long, global = true)]
    pub protocol: Option<u32>,
    #[command(flatten)]
    pub member: MemberOptions,
    #[command(flatten)]
    pub connect: ConnectOptions,
}

pub(crate) fn run(context: &Context, args: &OnHostArgs) -> Result<(), Failure> {
    let OnHostArgs { step, protocol, member, connect } = args;
    ensure_same_protocol(*protocol, step)?;
    if protocol.is_some() && send_heartbeat() {
        std::thread::spawn(send_heartbeats);
    }
    run_step(context, member, connect, step, std::io::stdin(), std::io::stdout())
}

/// Runs until the process exits or the connection is closed.
fn send_heartbeats() {
    loop {
        std::thread::sleep(HEARTBEAT_INTERVAL);
        if !send_heartbeat() {
            return;
        }
    }
}

/// Returns whether the connection is open.
fn send_heartbeat() -> bool {
    std::io::stderr().write_all(format!("{HEARTBEAT}\n").as_bytes()).is_ok()
}

#[cfg(test)]
mod tests {
    use crate::commands::{Args, Command};
    use clap::Parser;
    use rekindle_ops::access::arguments::{Audience, ToArgs};
    use rekindle_recovery::member::HostStep;
    use std::ffi::OsString;

    fn parse(arguments: impl IntoIterator<Item = OsString>) -> HostStep {
        let line = ["rekindle", "on-host"].map(OsString::from).into_iter().chain(arguments);
        let Command::OnHost(args) = <Args>::try_parse_from(line).unwrap().command else { panic!() };
        args.step
    }

    #[test]
    fn steps_survive_the_round_trip() {
        for line in [
            "look --id=r --since=4 --beside-etcd",
            "compare --initial-cluster=m=u --join",
            "etcd --request={}",
            "history --id=r --kept=/k --request={}",
            "history --id=r --restored --request={}",
            "fence --id=r --chosen=c --point=p --participants=m=u --prepared --serving",
            "measure --id=r --compact --bump-revision=0 --quota-backend-bytes=9",
            "send --id=r --kept=/k --etcd=/e --ready-timeout=5s",
            "salvage --id=r --accept-loss",
            "stage --id=r --from=-f --initial-cluster=m=u --origin={} --beside-etcd",
            "open --id=r --initial-cluster=m=u --ready-timeout=5s",
            "start --ready-timeout=5s",
            "finish --id=r",
            "undo --id=r --then=stopped",
            "discard --kept=/k",
            "readyz --ready-timeout=5s",
        ] {
            let step = parse(line.split(' ').map(OsString::from));
            assert_eq!(format!("{:?}", parse(step.to_args(Audience::Child))), format!("{step:?}"));
        }
    }
}
