//! Demonstrates the commands that the README recommends, on three real etcd members.
//!
//! Each command runs as it is shown, and the lines below it come from its output. An unexpected
//! result ends the demonstration with an error.

mod cluster;
mod programs;
mod sandbox;
mod transcript;

use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use lexopt::Parser;
use serde_json::Value;

use crate::background::Background;
use crate::{Command, checkout};
use cluster::{Cluster, SSH};
pub(crate) use programs::PINNED_ETCD;
use programs::Programs;
use sandbox::{Printed, Sandbox};
use transcript::{checked, excerpt, line_starting, step};

pub const COMMAND: Command = Command {
    name: "quickstart",
    summary: "Demonstrate backup, undo and disaster recovery on a temporary etcd cluster",
    help: "
Usage: cargo xtask quickstart

Builds rekindle and starts three etcd members. Sets up backups, undoes a deletion, and recovers from
the loss of all disks. Prints each command, and checks each result against the cluster.

Uses the etcd in PATH if its version is 3.4 to 3.7, and otherwise builds one, which requires Go.
Everything runs in a temporary directory, on free ports of 127.0.0.1, and is removed afterwards.
If root starts the demonstration, it runs as the user nobody.",
    run,
};

const ARCHIVE: &str = "backup";
const CONFIG: &str = "config.yaml";

const CUSTOMERS: usize = 300;
const ORDERS: usize = 500;
const ORDERS_PREFIX: &str = "/shop/orders/";

/// The exit code of `doctor` if it finds a critical problem.
const CRITICAL: i32 = 10;

fn run(mut args: Parser) -> Result<ExitCode> {
    if let Some(arg) = args.next()? {
        return Err(arg.unexpected().into());
    }
    let Programs { rekindle, etcd } = programs::get()?;
    let sandbox = Sandbox::enter(&[("rekindle", &rekindle), ("etcd", &etcd)])?;
    println!(
        "Using {}.\nWorking in {}. The output of each command is shortened.",
        etcd.display(),
        sandbox.root().display()
    );
    demonstrate(&sandbox)?;
    drop(sandbox);
    println!(
        "\nDone. Everything is stopped and removed. To back up your own cluster, see docs/start.md, \
         or run:\n   {} init --help",
        rekindle.strip_prefix(checkout::root()).unwrap_or(&rekindle).display()
    );
    Ok(ExitCode::SUCCESS)
}

fn demonstrate(sandbox: &Sandbox) -> Result<()> {
    step(1, &format!("Start a cluster of three etcd members, and write {CUSTOMERS} keys."));
    let mut cluster = Cluster::start(sandbox)?;
    cluster.write("/shop/customers/", CUSTOMERS)?;
    checked(&format!("m1, m2 and m3 have the same {} keys", cluster.check_data()?));

    step(2, &format!("Set up encrypted backups, start the agent, and write {ORDERS} more keys."));
    let mut agent = set_up_backups(sandbox, &cluster)?;
    cluster.write(ORDERS_PREFIX, ORDERS)?;
    let revision = wait_for_backup(sandbox, &cluster, &mut agent)?;
    checked(&format!("the archive has every write, up to revision {revision}"));

    step(
        3,
        &format!("A client deletes all {ORDERS} orders by mistake. Undo that while etcd runs."),
    );
    undo_deletion(sandbox, &cluster)?;
    checked(&format!("m1, m2 and m3 have all {} keys again", cluster.check_data()?));
    wait_for_backup(sandbox, &cluster, &mut agent)?;

    step(4, "All three members lose their disks. Ask doctor what to do.");
    cluster.lose_all_disks()?;
    let command = ask_doctor(sandbox)?;

    step(5, "Run that command. The hosts are directories here, so a script stands in for ssh.");
    let report = show_and_run(sandbox, &format!("{command} --ssh '{SSH}' --yes"))?;
    excerpt(&report, &["All members will", "Recovered in", "restored ", "verified "])?;
    let keys = cluster.check_data()?;
    cluster.write_to_each_member("/shop/recovered/")?;
    cluster.check_data()?;
    checked(&format!("m1, m2 and m3 have all {keys} keys, and each accepts a write"));
    let revision = wait_for_backup(sandbox, &cluster, &mut agent)?;
    checked(&format!("backups have resumed, and the archive has reached revision {revision}"));
    Ok(())
}

/// Runs `init`, and returns the running agent.
fn set_up_backups(sandbox: &Sandbox, cluster: &Cluster<'_>) -> Result<Background> {
    // The default address of the dashboard may belong to a real agent.
    let init = format!(
        "rekindle init {ARCHIVE} --endpoints {} --listen off --write-config {CONFIG} --yes",
        cluster.endpoint()
    );
    excerpt(&show_and_run(sandbox, &init)?, &["Setup is complete", "backup         saved"])?;
    cluster.describe_members(CONFIG, ARCHIVE)?;
    let line = format!("rekindle agent --config {CONFIG}");
    transcript::command(&format!("{line} &"));
    let (agent, started) = sandbox.start(&line, "continuous backup started")?;
    transcript::output(&started);
    Ok(agent)
}

fn undo_deletion(sandbox: &Sandbox, cluster: &Cluster<'_>) -> Result<()> {
    let deleted = cluster.delete(ORDERS_PREFIX)?;
    ensure!(deleted == ORDERS as u64, "{deleted} keys were deleted instead of {ORDERS}");
    let undo = format!("rekindle undo {ARCHIVE} --config {CONFIG} --prefix {ORDERS_PREFIX} --yes");
    excerpt(&show_and_run(sandbox, &undo)?, &["Deletions", "* ", "Restored"])
}

/// Runs `doctor`, and returns the command that it recommends.
fn ask_doctor(sandbox: &Sandbox) -> Result<String> {
    let doctor = format!("rekindle doctor --config {CONFIG}");
    transcript::command(&doctor);
    let report = sandbox.run_expecting(CRITICAL, &doctor)?.stdout;
    excerpt(&report, &["Critical:", "What to do:"])?;
    recommended_command(&report).map(str::to_owned)
}

/// Extracts the one command from the advice at the top of `doctor`'s report.
fn recommended_command(report: &str) -> Result<&str> {
    let advice = line_starting(report, "What to do:")?;
    let parts: Vec<&str> = advice.split('`').collect();
    ensure!(parts.len() == 3, "doctor did not recommend exactly one command:\n{report}");
    Ok(parts[1])
}

/// Waits until the archive has the cluster's current revision, and returns that revision.
fn wait_for_backup(
    sandbox: &Sandbox,
    cluster: &Cluster<'_>,
    agent: &mut Background,
) -> Result<u64> {
    let revision = cluster.revision()?;
    let list = format!("rekindle archive list --config {CONFIG} -w json");
    sandbox.wait_until(&format!("the archive has revision {revision}"), || {
        ensure!(!agent.has_ended()?, "the agent exited:\n{}", agent.printed()?);
        let listing =
            serde_json::from_str(&sandbox.run(&list)?.stdout).context("invalid archive list")?;
        Ok((newest_revision(&listing) >= Some(revision)).then_some(revision))
    })
}

/// The highest revision of the base backups and the change log in the output of `archive list`.
fn newest_revision(listing: &Value) -> Option<u64> {
    let revisions = [("restorePoints", "revision"), ("log", "last")].map(|(list, field)| {
        listing[list].as_array()?.iter().filter_map(|entry| entry[field].as_u64()).max()
    });
    revisions.into_iter().flatten().max()
}

/// Returns the plan and the progress of a command, followed by its result.
fn show_and_run(sandbox: &Sandbox, line: &str) -> Result<String> {
    transcript::command(line);
    let Printed { stdout, stderr } = sandbox.run(line)?;
    Ok(stderr + &stdout)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_a_single_command_at_the_top_of_the_report_is_run() {
        let report = "Critical: no data.\nWhat to do: run `rekindle recover`. It asks\n\n\
                      !  Other\n   what to do: run `rekindle archive rekey`";
        assert_eq!(recommended_command(report).unwrap(), "rekindle recover");
        assert!(recommended_command("What to do: check the disk").is_err());
        assert!(recommended_command("What to do: run `a`, then `b`").is_err());
    }

    #[test]
    fn the_newest_revision_is_in_a_base_backup_or_in_the_change_log() {
        let listing =
            |base, log| json!({"restorePoints": [{"revision": base}], "log": [{"last": log}]});
        assert_eq!(newest_revision(&listing(4, 9)), Some(9));
        assert_eq!(newest_revision(&listing(12, 9)), Some(12));
        assert_eq!(newest_revision(&json!({"restorePoints": [], "log": []})), None);
    }
}
