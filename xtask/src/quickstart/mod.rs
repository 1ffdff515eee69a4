//! Demonstrates backup and point-in-time recovery on a real etcd.
//!
//! Each command runs as it is shown, and the lines below it come from its output. An unexpected
//! result ends the demonstration with an error. All servers are stopped at the end.

mod load;
mod shell;

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use lexopt::Parser;

use crate::background::Background;
use crate::etcd::{self, Etcd, Site};
use crate::interrupt::Interrupt;
use crate::{Command, checkout, tools};
use shell::Shell;

pub const COMMAND: Command = Command {
    name: "quickstart",
    summary: "Demonstrate backup and point-in-time recovery on a temporary etcd",
    help: "
Usage: cargo xtask quickstart

Builds rekindle and etcd 3.6, then demonstrates point-in-time recovery and prints each command. It
loads an etcd, saves a snapshot, starts continuous backup, deletes keys by mistake, restores the state
before the mistake as three members, and compares HashKV. It uses a temporary directory and free ports
of 127.0.0.1, and removes everything afterwards.",
    run,
};

/// The entry in `tools/versions` for the etcd that the demonstration runs.
const ETCD: &str = "etcd-3.6";

/// Timeout for a server to become healthy.
const START_WITHIN: Duration = Duration::from_secs(60);

/// Lease TTL of one day, so that no lease expires during the demonstration.
const LEASE_SECONDS: u32 = 86_400;
const LEASES: usize = 3;

/// The name of the first cluster's one member, and of its data directory.
const SOURCE: &str = "source";

/// The revision at which the history is compacted.
const COMPACT_AT: u32 = 35;

fn run(mut args: Parser) -> Result<ExitCode> {
    if let Some(arg) = args.next()? {
        return Err(arg.unexpected().into());
    }
    let interrupt = Interrupt::listen()?;
    let rekindle = build()?;
    let etcd = tools::folder(ETCD)?;
    interrupt.check()?;
    let folder = tempfile::Builder::new().prefix("rekindle-quickstart-").tempdir()?;
    let programs = [etcd.as_path(), rekindle.parent().context("the binary is in a folder")?];
    let shell = Shell::new(folder.path().to_path_buf(), &programs)?;
    let rekindle = rekindle.strip_prefix(checkout::root()).unwrap_or(&rekindle);
    let rekindle = rekindle.display().to_string();
    Story { shell, interrupt, rekindle, servers: Vec::new() }.tell()?;
    Ok(ExitCode::SUCCESS)
}

/// Builds rekindle and etcd at the same time, and returns the path of rekindle.
fn build() -> Result<PathBuf> {
    println!(
        "Building rekindle (unoptimised, as the tests do) and etcd 3.6. The first build takes about \
         10 minutes on 2 cores."
    );
    let mut tools = std::process::Command::new(std::env::current_exe()?);
    tools.args(["tools", ETCD]);
    std::thread::scope(|threads| {
        let etcd = threads.spawn(|| checkout::run_quietly(&mut tools));
        let rekindle = checkout::build_workspace("rekindle")?;
        etcd.join().map_err(|_| anyhow::anyhow!("building etcd panicked"))??;
        Ok(rekindle)
    })
}

struct Story {
    shell: Shell,
    interrupt: Interrupt,
    /// Path of the binary, relative to the checkout root.
    rekindle: String,
    servers: Vec<Etcd>,
}

/// The cluster's state just before the accidental delete.
struct Before {
    time: String,
    /// The cluster's revision at `time`.
    revision: String,
    /// The source cluster's HashKV at `revision`.
    hash: String,
}

impl Story {
    fn tell(mut self) -> Result<()> {
        let [source] = Site::find([SOURCE])?;
        self.load(&source)?;
        self.save()?;
        let Before { time, revision, hash } = self.follow()?;
        let members = Site::find(["a", "b", "c"])?;
        self.restore(&time, &members)?;
        self.compare(&revision, &hash, &members)?;
        drop(self.servers);
        println!(
            "Done. The servers are stopped and their files removed. To back up your own cluster: \
             {} init --help",
            self.rekindle
        );
        Ok(())
    }

    /// Starts an etcd and gives it keys, leases, deletes and a compacted history.
    fn load(&mut self, source: &Site) -> Result<()> {
        println!("1. Start etcd and write {} keys, some attached to leases.", load::keys());
        self.start(source)?;
        self.wait()?;
        self.shell.export("ETCDCTL_ENDPOINTS", source.endpoint());
        let grant = format!("etcdctl lease grant {LEASE_SECONDS}");
        let leases: Vec<String> = (0..LEASES)
            .map(|_| lease_id(&self.shell.run_unseen(&grant, None)?))
            .collect::<Result<_>>()?;
        shell::show(&format!("{grant}   # {LEASES} times"));
        let transactions = load::transactions(&leases);
        shell::show(&format!("etcdctl txn < changes.txt   # {} times", transactions.len()));
        for transaction in transactions {
            self.interrupt.check()?;
            fs::write(self.shell.folder().join("changes.txt"), transaction)?;
            self.shell.run_unseen("etcdctl txn", Some("changes.txt"))?;
        }
        self.shell.run(&format!("etcdctl compact {COMPACT_AT} --physical"))?;
        Ok(())
    }

    fn save(&self) -> Result<()> {
        self.interrupt.check()?;
        println!("2. Save a snapshot, verify it, and compare its HashKV with the cluster's.");
        let keys = |output: &str| Ok(format!("keys: {}", field(output, "keys")?));
        let saved = self.shell.run_for("rekindle save backup.db", keys)?;
        let expected = format!("keys: {} (", load::keys());
        ensure!(saved.replace(',', "").starts_with(&expected), "not {} keys", load::keys());
        let sound = |output: &str| field(output, "integrity");
        let checked = self.shell.run_for("rekindle status backup.db", sound)?;
        ensure!(checked.starts_with("OK"), "the snapshot is corrupt");
        let hash = self.shell.run_for("rekindle hashkv backup.db -w simple", all)?;
        let answer = self.shell.run_for("etcdctl endpoint hashkv", all)?;
        check_hashes(&hash, &answer, 1)?;
        Ok(())
    }

    fn follow(&self) -> Result<Before> {
        self.interrupt.check()?;
        println!("3. Start continuous backup to an archive, then delete keys by mistake.");
        let id = |output: &str| field(output, "id");
        self.shell.run_for("rekindle archive init --unencrypted archive", id)?;
        let capture = "rekindle capture --archive archive --spool spool --flush-interval 1s";
        shell::show(&format!("{capture} &"));
        let words: Vec<&str> = capture.split_whitespace().collect();
        let log = self.shell.folder().join("capture.log");
        let mut capturing = Background::start(self.shell.command(&words), &log)?;
        tell(&capturing.wait_for("saved base backup of revision", &self.interrupt)?);
        capturing.wait_for("writing to archive", &self.interrupt)?;
        self.shell.run("etcdctl put /shop/order/today the-last-one")?;
        let last = |output: &str| revision_of(output);
        let revision = self.shell.run_for("etcdctl get /shop/order/today -w fields", last)?;
        let at = format!("etcdctl endpoint hashkv --rev {revision}");
        let hash = self.shell.run_for(&at, all)?;
        self.shell.run("sleep 1")?;
        let time = self.shell.run_for("date -u +%FT%TZ", all)?;
        let gone = |output: &str| Ok(format!("{} orders deleted", output.trim()));
        self.shell.run_for("etcdctl del --prefix /shop/order/", gone)?;
        shell::show(&format!("kill -INT {}", capturing.pid()));
        tell(&capturing.stop()?);
        Ok(Before { time, revision, hash })
    }

    fn restore(&mut self, time: &str, members: &[Site; 3]) -> Result<()> {
        self.interrupt.check()?;
        println!("4. Restore the state just before the mistake as three members, and start them.");
        let cluster = etcd::initial_cluster(members);
        let restored = self.shell.run(&format!(
            "rekindle restore archive --to-time {time} --members cluster --initial-cluster \
             {cluster}"
        ))?;
        tell(&format!("restored {}", field(&restored, "restored")?));
        let began = Instant::now();
        let [a, b, c] = members;
        self.start(a)?;
        self.start_unseen(b)?;
        self.start_unseen(c)?;
        self.wait()?;
        let took = began.elapsed().as_secs_f64();
        println!(
            "     {} and {} start the same way. All three are healthy after {took:.1} s.",
            b.name, c.name
        );
        Ok(())
    }

    fn compare(&mut self, revision: &str, hash: &str, members: &[Site; 3]) -> Result<()> {
        self.interrupt.check()?;
        println!(
            "5. Check that every member has the original HashKV, and that the cluster accepts \
             writes."
        );
        let endpoints = members.each_ref().map(Site::endpoint).join(",");
        self.shell.export("ETCDCTL_ENDPOINTS", endpoints);
        let answers = self.shell.run(&format!("etcdctl endpoint hashkv --rev {revision}"))?;
        answers.lines().for_each(tell);
        let (_, hash) = hash.split_once(", ").context("an endpoint, a hash and a revision")?;
        check_hashes(&format!("{hash}, -1"), &answers, members.len())?;
        let orders = "etcdctl get --prefix /shop/order/ --count-only -w fields";
        let counted = |output: &str| {
            let count = output.lines().find_map(|line| line.strip_prefix("\"Count\" : "));
            Ok(format!("{} orders", count.context("no count")?))
        };
        let orders = self.shell.run_for(orders, counted)?;
        ensure!(orders == format!("{} orders", load::orders() + 1), "orders are missing: {orders}");
        let leases = self.shell.run_unseen("etcdctl lease list", None)?;
        ensure!(leases.starts_with(&format!("found {LEASES} leases")), "lost leases: {leases}");
        let put = self.shell.run_for("etcdctl put /shop/open yes", all)?;
        ensure!(put == "OK", "the restored cluster rejected a write: {put}");
        Ok(())
    }

    /// Prints the command that starts a server, and runs it.
    fn start(&mut self, site: &Site) -> Result<()> {
        let words = serve(site);
        shell::show(&format!("{} &", words.join(" ")));
        self.start_unseen(site)
    }

    fn start_unseen(&mut self, site: &Site) -> Result<()> {
        let log = self.shell.folder().join(format!("{}.log", site.name));
        self.servers.push(Etcd::start(site, self.shell.command(&serve(site)), &log)?);
        Ok(())
    }

    fn wait(&mut self) -> Result<()> {
        let Self { servers, interrupt, .. } = self;
        servers.iter_mut().try_for_each(|etcd| etcd.wait_until_healthy(START_WITHIN, interrupt))
    }
}

/// Returns the etcd command line for a site. Restored members have their data under `cluster`.
fn serve(site: &Site) -> Vec<String> {
    let data_dir = match site.name.as_str() {
        SOURCE => SOURCE.to_owned(),
        member => format!("cluster/{member}"),
    };
    let mut words = vec!["etcd".to_owned()];
    words.extend(site.arguments(&data_dir));
    words
}

fn tell(line: &str) {
    println!("     {line}");
}

/// Returns the whole of a one-line output, trimmed.
fn all(output: &str) -> Result<String> {
    Ok(output.trim().to_owned())
}

/// Returns the rest of the line that starts with `word`.
fn field(output: &str, word: &str) -> Result<String> {
    let mut values = output.lines().filter_map(|line| line.trim_start().strip_prefix(word));
    let value = values.find(|value| value.starts_with(' '));
    Ok(value.with_context(|| format!("no `{word}` field in:\n{output}"))?.trim().to_owned())
}

/// Extracts the revision from a line such as `"Revision" : 57`.
fn revision_of(fields: &str) -> Result<String> {
    let found = fields.lines().find_map(|line| line.strip_prefix("\"Revision\" : "));
    Ok(found.with_context(|| format!("no revision in:\n{fields}"))?.to_owned())
}

/// Extracts the ID from a line such as `lease 390da1fdf30fc103 granted with TTL(3600s)`.
fn lease_id(granted: &str) -> Result<String> {
    let id = granted.split_whitespace().nth(1);
    Ok(id.with_context(|| format!("no lease id in `{granted}`"))?.to_owned())
}

/// Fails unless exactly `servers` lines of `answers` have the snapshot's hash and revision.
/// `snapshot` is `HASH, REVISION, COMPACTED`, and each answer is `ENDPOINT, HASH, REVISION`.
fn check_hashes(snapshot: &str, answers: &str, servers: usize) -> Result<()> {
    let (wanted, _) = snapshot.trim().rsplit_once(", ").context("a hash and two revisions")?;
    let equal = answers
        .lines()
        .filter(|line| line.split_once(", ").is_some_and(|(_, found)| found.trim() == wanted));
    let equal = equal.count();
    ensure!(equal == servers, "{equal} of {servers} servers have {wanted}:\n{answers}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_differing_hash_is_found() {
        let check = |answers| check_hashes("34, 7, 2\n", answers, 2).is_ok();
        assert!(check("a:1, 34, 7\nb:2, 34, 7\n"));
        assert!(!check("a:1, 34, 7\nb:2, 35, 7\n"));
        assert!(!check("a:1, 34, 7\nb:2, 34, 8\n"));
        assert!(!check("a:1, 34, 7\n"));
        assert!(!check(""));
    }

    #[test]
    fn a_field_is_the_rest_of_its_line() {
        let output = "saved     x\nkeys      1,012 in 2,000 records\n";
        assert_eq!(field(output, "keys").unwrap(), "1,012 in 2,000 records");
        assert!(field(output, "key").is_err());
        assert!(field(output, "checker").is_err());
    }

    #[test]
    fn the_id_of_a_lease_is_read() {
        assert_eq!(lease_id("lease 390d granted with TTL(3600s)\n").unwrap(), "390d");
        assert!(lease_id("").is_err());
    }
}
