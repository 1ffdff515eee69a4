//! etcd command lines that are shown, timed or written into a unit, and the servers that run them.
//! Each server is killed when its handle is dropped.
//!
//! A lane that only needs a running etcd uses `Cluster` of the test kit. This package does not depend
//! on the test kit, because `quickstart` would have to compile it first.

use std::env;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use serde_json::{Value, json};

use crate::checkout;
use crate::interrupt::Interrupt;

/// Interval between health checks.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Read timeout for one response. etcd's own request timeout is shorter.
const ANSWER_WITHIN: Duration = Duration::from_secs(8);

/// Number of lines from the end of a server's log to include in an error.
const LOG_LINES_SHOWN: usize = 10;

/// A member's name and ports.
#[derive(Clone, Debug)]
pub struct Site {
    /// The member's name.
    pub name: String,
    client_port: u16,
    peer_port: u16,
}

impl Site {
    /// Returns one site per name, on ports that are currently free.
    pub fn find<const N: usize>(names: [&str; N]) -> Result<[Self; N]> {
        Self::find_all(&names)?.try_into().map_err(|_| anyhow!("a site for each name"))
    }

    /// Like `find`, for a number of names that is not known at compile time.
    pub fn find_all(names: &[&str]) -> Result<Vec<Self>> {
        // Keep every listener open until the end, so that no port is returned twice.
        let mut held = Vec::new();
        let mut port = || -> Result<u16> {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
                .context("cannot find a free port on 127.0.0.1")?;
            let port = listener.local_addr()?.port();
            held.push(listener);
            Ok(port)
        };
        let mut sites = Vec::new();
        for &name in names {
            sites.push(Self { name: name.to_owned(), client_port: port()?, peer_port: port()? });
        }
        Ok(sites)
    }

    /// Host and port, as etcdctl prints it.
    pub fn endpoint(&self) -> String {
        format!("127.0.0.1:{}", self.client_port)
    }

    /// The URL at which the other members reach this one.
    pub fn peer_url(&self) -> String {
        format!("http://127.0.0.1:{}", self.peer_port)
    }

    /// Whether the member answers a linearizable read, which requires a leader.
    pub fn is_healthy(&self) -> bool {
        get(&self.endpoint(), "/health").is_ok_and(|answer| is_ok(&answer))
    }

    /// Sends a request to the member's JSON gateway, and returns the response.
    pub fn call(&self, path: &str, body: &Value) -> Result<Value> {
        // A response to HTTP/1.0 is never chunked.
        let answer = request(&self.endpoint(), &format!("POST {path} HTTP/1.0"), &body.to_string())
            .with_context(|| format!("etcd {} did not answer {path}", self.name))?;
        match answer.split_once("\r\n\r\n") {
            Some((head, body)) if is_ok(head) => Ok(serde_json::from_str(body)?),
            _ => bail!("etcd {} rejected {path}:\n{answer}", self.name),
        }
    }

    /// The arguments that make etcd serve a data directory here.
    pub fn arguments(&self, data_dir: &str) -> Vec<String> {
        let client = format!("http://{}", self.endpoint());
        let mut words: Vec<String> =
            ["--name", &self.name, "--data-dir", data_dir].into_iter().map(str::to_owned).collect();
        words.extend(["--listen-peer-urls".into(), self.peer_url()]);
        words.extend(["--listen-client-urls".into(), client.clone()]);
        words.extend(["--advertise-client-urls".into(), client]);
        words
    }
}

/// Returns the additional arguments that a member of a new cluster requires.
pub fn founding_arguments(site: &Site, all: &[Site]) -> Vec<String> {
    ["--initial-advertise-peer-urls", &site.peer_url(), "--initial-cluster", &initial_cluster(all)]
        .map(str::to_owned)
        .to_vec()
}

/// Formats the members as the value of `--initial-cluster`.
pub fn initial_cluster(sites: &[Site]) -> String {
    let members: Vec<String> =
        sites.iter().map(|site| format!("{}={}", site.name, site.peer_url())).collect();
    members.join(",")
}

/// A running server.
#[derive(Debug)]
pub struct Etcd {
    site: Site,
    child: Child,
    log: PathBuf,
}

impl Etcd {
    /// Starts `command`, which must listen on the site's ports. Its output goes to `log`.
    pub fn start(site: &Site, mut command: Command, log: &Path) -> Result<Self> {
        let output =
            File::create(log).with_context(|| format!("cannot create {}", log.display()))?;
        command.stdout(output.try_clone()?).stderr(output);
        let child = command.spawn().with_context(|| checkout::missing(&command))?;
        Ok(Self { site: site.clone(), child, log: log.to_path_buf() })
    }

    /// Waits until the server answers a linearizable read, which requires a leader.
    pub fn wait_until_healthy(&mut self, within: Duration, interrupt: &Interrupt) -> Result<()> {
        let deadline = Instant::now() + within;
        while !self.site.is_healthy() {
            interrupt.check()?;
            if let Some(status) = self.child.try_wait()? {
                bail!("etcd {} exited ({status}):\n{}", self.site.name, log_end(&self.log));
            }
            if Instant::now() > deadline {
                let seconds = within.as_secs();
                bail!("etcd {} not ready in {seconds} s:\n{}", self.site.name, log_end(&self.log));
            }
            thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Writes one key through etcd's JSON gateway.
    pub fn put(&self) -> Result<()> {
        // "bench" in base64.
        self.site.call("/v3/kv/put", &json!({"key": "YmVuY2g="})).map(drop)
    }
}

/// Returns the last lines of a server's log.
pub(crate) fn log_end(log: &Path) -> String {
    let text = fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n")
}

impl Drop for Etcd {
    fn drop(&mut self) {
        // This fails only if the server has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Builds a command that does not inherit the user's etcd and rekindle settings.
pub fn command(words: &[impl AsRef<OsStr>]) -> Command {
    let mut words = words.iter();
    let mut command = Command::new(words.next().map_or(OsStr::new(""), AsRef::as_ref));
    command.args(words).stdin(Stdio::null());
    forget_settings(&mut command);
    command
}

/// Removes the user's etcd and rekindle variables, so that the command cannot reach a real cluster.
fn forget_settings(command: &mut Command) {
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if ["ETCD_", "ETCDCTL_", "REKINDLE_"].iter().any(|prefix| text.starts_with(prefix)) {
            command.env_remove(&name);
        }
    }
}

fn is_ok(answer: &str) -> bool {
    answer.lines().next().is_some_and(|status| status.contains(" 200 "))
}

/// Sends a GET request to a local server, and returns the response's head and body.
pub fn get(address: &str, path: &str) -> io::Result<String> {
    request(address, &format!("GET {path} HTTP/1.1"), "")
}

fn request(address: &str, request_line: &str, body: &str) -> io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(ANSWER_WITHIN))?;
    let text = format!(
        "{request_line}\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(text.as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer)
}
