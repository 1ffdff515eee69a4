//! Uses the dashboard of a real agent: runs the commands that it offers, and compares the data.
//! `put-back` is left out, because it needs a Kubernetes API server.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use rekindle_testkit::Version;
use rekindle_testkit::etcd::{Hosts, Members};
use serde_json::json;
use xtask::background::Background;
use xtask::interrupt::Interrupt;
use xtask::{checkout, tools};

use super::browser::{Browser, ENTER, TAB};
use super::{SHOWS_WITHIN, Visit, moment, shows, sign_in, texts};

const ETCD: Version = Version::LATEST;
const TOKEN: &str = "made-up-0123456789";
/// Number of keys that are deleted.
const KEYS: usize = 30;

/// The data that is compared: the colour in `/colour`, and the number of keys under `/app/`.
type Data<'a> = (&'a str, usize);

struct Scene<'a> {
    browser: &'a Browser,
    interrupt: &'a Interrupt,
    folder: &'a Path,
    hosts: Hosts,
}

/// Runs the checks, and returns the problems of the pages. Wrong data is an error.
pub(super) fn check(
    visit: &Visit<'_>,
    rekindle: &Path,
    folder: &Path,
    interrupt: &Interrupt,
) -> Result<Vec<String>> {
    tools::folder(ETCD.tool_name())?;
    let browser = visit.browser;
    let scene = Scene { browser, interrupt, folder, hosts: Hosts::start(ETCD, Members(1), false) };
    std::os::unix::fs::symlink(rekindle.canonicalize()?, folder.join("rekindle"))?;
    scene.shell("rekindle archive init archive --generate-keys key.txt")?;
    fs::write(folder.join("token"), TOKEN)?;
    (0..KEYS)
        .for_each(|number| drop(scene.hosts.etcdctl(&["put", &format!("/app/{number}"), "v"])));
    scene.paint("red");
    let (agent, address) = scene.start_agent("127.0.0.1:0")?;
    let points = format!("http://{address}/clusters/prod/points");
    browser.look(1024, false)?;
    browser.open(&format!("{points}?archive=main"))?;
    sign_in(browser, TOKEN, interrupt)?;
    ensure!(browser.run("return location.search")? == "?archive=main", "the query was lost");
    shows(browser, interrupt, ".moment h2", "Newest restore point")?;

    scene.paint("green");
    let green = scene.next_second()?;
    scene.next_second()?;
    scene.paint("blue");
    scene.hosts.etcdctl(&["del", "--prefix", "/app/"]);
    scene.paint("black");
    interrupt.until("the last write is archived", SHOWS_WITHIN, || {
        Ok(scene
            .shell("rekindle get archive /colour --show-secrets --identity key.txt")?
            .contains("black")
            .then_some(()))
    })?;
    browser.open(&points)?;
    scene.check_copies("the newest point", ("black", 0))?;
    scene.type_time(&green)?;
    scene.check_copies("a typed time", ("green", KEYS))?;
    scene.select(&points, ".deletions a")?;
    scene.check_copies("a deletion", ("blue", KEYS))?;
    scene.check_cluster(" undo ", ("black", KEYS))?;
    scene.select(&points, "#bases a")?;
    scene.check_copies("a base backup", ("red", KEYS))?;
    let mut faults = visit.page("real-points")?;
    scene.check_cluster("--allow-healthy-cluster --config", ("red", KEYS))?;

    fs::rename(folder.join("archive"), folder.join("unmounted"))?;
    scene.paint("white");
    shows(browser, interrupt, "#storage", "The archive cannot be")?;
    interrupt.until("the commands are withdrawn", SHOWS_WITHIN, || {
        Ok(scene.commands()?.is_empty().then_some(()))
    })?;
    browser.open(&points)?;
    faults.extend(visit.page("real-points-denied")?);
    fs::rename(folder.join("unmounted"), folder.join("archive"))?;

    // An open page becomes the sign-in form when its session ends.
    drop(agent);
    shows(browser, interrupt, "#connection", "No connection")?;
    let _agent = scene.start_agent(&address)?;
    shows(browser, interrupt, "h1", "Sign in")?;
    sign_in(browser, TOKEN, interrupt)?;
    fs::write(folder.join("token"), "another-0123456789abcdef")?;
    shows(browser, interrupt, "h1", "Sign in")?;
    Ok(faults)
}

impl Scene<'_> {
    /// Returns the agent and its address.
    fn start_agent(&self, listen: &str) -> Result<(Background, String)> {
        let (host, path) = (self.hosts.host(0), |name| self.folder.join(name));
        let config = json!({
            "stateDir": path("state"), "listen": listen,
            "http": {"access": [{"name": "ann", "token": format!("file:{}", path("token").display())}]},
            "clusters": [{
                "name": "prod", "endpoints": [self.hosts.endpoints()], "capture": {"flushInterval": "1s"},
                "archives": [{"url": path("archive"), "identityFiles": [path("key.txt")]}],
                "member": {"name": host.name, "peerUrls": [host.peer_url], "dataDir": host.data_dir,
                           "start": host.start, "stop": host.stop},
            }],
        });
        fs::write(path("config.yaml"), config.to_string())?;
        let mut command = Command::new(path("rekindle"));
        command.args(["agent", "--config"]).arg(path("config.yaml")).env("HOME", self.folder);
        let mut agent =
            Background::start(command, &self.folder.join(format!("agent-{listen}.log")))?;
        let line = agent.wait_for("metrics are at http://", self.interrupt)?;
        let address = line.rsplit("http://").next().unwrap_or_default();
        Ok((agent, address.trim().trim_end_matches("/metrics").to_owned()))
    }

    fn paint(&self, colour: &str) {
        self.hosts.etcdctl(&["put", "/colour", colour]);
    }

    /// Waits until a whole second has begun and ended, and returns its end for the time field.
    fn next_second(&self) -> Result<String> {
        let end = moment("2 seconds")?;
        self.interrupt.until("the clock advances", SHOWS_WITHIN, || {
            Ok((moment("now")? >= end).then_some(()))
        })?;
        Ok(end.trim_end_matches('Z').to_owned())
    }

    /// Types a time, and presses Show only after a live update has replaced the form.
    fn type_time(&self, time: &str) -> Result<()> {
        let mut date = Command::new("date");
        date.args(["--date", time, &format!("+%m%d%Y{TAB}%I%M%S%p")]);
        let typed = String::from_utf8(checkout::run_quietly(&mut date)?.stdout)?;
        self.browser.run("document.getElementById('at').focus()")?;
        self.browser.press(&format!("{}{TAB}{TAB}", typed.trim_end_matches(['M', '\n'])))?;
        self.browser.run("window.shown = document.activeElement")?;
        self.interrupt.until("a live update", SHOWS_WITHIN, || {
            Ok((self.browser.run("return shown.isConnected")? == false).then_some(()))
        })?;
        self.browser.press(ENTER)?;
        shows(self.browser, self.interrupt, ".moment h2", "Restore to")
    }

    fn select(&self, page: &str, link: &str) -> Result<()> {
        self.browser.open(page)?;
        self.browser.click(link)?;
        shows(self.browser, self.interrupt, ".moment h2", "Restore to")
    }

    fn commands(&self) -> Result<Vec<String>> {
        let script =
            "return [...document.querySelectorAll('.command code')].map((it) => it.textContent)";
        Ok(texts(&self.browser.run(script)?))
    }

    /// Runs the offered command that contains `words`, with more flags.
    fn run_offered(&self, words: &str, flags: &str) -> Result<String> {
        let line = self.commands()?.into_iter().find(|line| line.contains(words));
        let line = line.with_context(|| format!("no offered command has \"{words}\""))?;
        self.shell(&format!("{line} {flags}"))
    }

    fn shell(&self, line: &str) -> Result<String> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", line]).current_dir(self.folder).stdin(Stdio::null());
        shell.env("PATH", format!("{}:/usr/bin:/bin", self.folder.display()));
        shell.env("HOME", self.folder).env("REKINDLE_LOCAL_ETCD", "none");
        Ok(String::from_utf8(checkout::run_quietly(&mut shell)?.stdout)?)
    }

    /// Runs the commands that leave the cluster alone, and compares the copies that they create.
    fn check_copies(&self, what: &str, wanted: Data<'_>) -> Result<()> {
        self.run_offered(" --dry-run ", "")?;
        for (words, copy) in [("rekindle restore ", "restored.etcd"), (" export ", "snapshot.db")] {
            self.run_offered(words, "")?;
            let read = format!(
                "rekindle get {copy} /colour --show-secrets && rekindle keys {copy} && rm -r {copy}"
            );
            compare(&format!("{copy} of {what}"), &self.shell(&read)?, wanted)?;
        }
        Ok(())
    }

    /// Runs a command that changes the cluster, and compares what etcd then serves.
    fn check_cluster(&self, words: &str, wanted: Data<'_>) -> Result<()> {
        self.run_offered(words, "--yes")?;
        let served = self.hosts.etcdctl(&["get", "--prefix", "/"]);
        compare(&format!("the cluster after {}", words.trim()), &served, wanted)
    }
}

fn compare(what: &str, printed: &str, (colour, keys): Data<'_>) -> Result<()> {
    let is_same = printed.contains(colour) && printed.matches("/app/").count() == keys;
    ensure!(is_same, "{what} should be {colour} and have {keys} keys:\n{printed}");
    println!("{:<14} {what}", "same data");
    Ok(())
}
