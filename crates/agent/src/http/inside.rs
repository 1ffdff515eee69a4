//! Serves backup contents and restore and prune plans by running `rekindle` commands that read the
//! archive.
//!
//! Invariants: only read-only commands run; request data is never interpreted as a flag; a user
//! without the `readSecrets` role sees only Kubernetes objects, whose secrets the commands redact.

use super::Server;
use super::access::Refusal;
use super::asked::Asked;
use super::reply::Reply;
use crate::child::{Ended, OUTPUT_MAX};
use crate::config::{Archive, Role};
use crate::guard::{Level, kept};
use crate::jobs::{What, jobs_of};
use crate::words::iso;
use jiff::Timestamp;
use rekindle_k8s::ObjectKey;
use schemars::JsonSchema;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::io;
use std::sync::Arc;

/// Runs a `rekindle` command with the given arguments and waits for it to exit.
pub type Run = Arc<dyn Fn(&[String]) -> io::Result<Ended> + Send + Sync>;

/// Default number of keys in a response.
const KEYS: usize = 1000;
pub(super) const KEYS_MAX: usize = 50_000;
/// Key prefix of Kubernetes objects.
const KUBERNETES: &str = "/registry";

type Answer = Result<Reply, Reply>;

/// Number and size of the keys under a prefix and under each of its direct sub-prefixes.
#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct Prefixes {
    /// Revision of the inspected restore point.
    pub revision: i64,
    /// The requested prefix and its sub-prefixes, largest first.
    pub levels: Vec<Prefix>,
}

/// Totals for one key prefix that ends with a slash.
#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct Prefix {
    /// The key prefix.
    pub prefix: String,
    /// Number of levels below the requested prefix; 0 for the requested prefix itself.
    pub depth: u32,
    /// Number of keys with this prefix.
    pub keys: u64,
    /// Total size of the keys and values with this prefix, in bytes.
    pub bytes: u64,
}

/// A list of keys in etcdctl's JSON format, without values.
#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct Keys {
    /// The listed keys.
    pub kvs: Vec<Key>,
    /// Whether more keys exist that were omitted because of `limit`.
    pub more: bool,
}

/// Metadata of one key.
#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct Key {
    /// The key, in base64.
    pub key: String,
    /// Revision of the key's last modification.
    pub mod_revision: i64,
    /// Number of writes to the key since it was created.
    pub version: i64,
    /// Size of the key and its value, in bytes.
    pub bytes: u64,
}

/// Change history of one key.
#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct History {
    /// Versions of the key, oldest first.
    pub versions: Vec<Version>,
}

/// One version of a key.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct Version {
    /// Revision at which the version was written.
    pub revision: i64,
    /// Time at which the version was written, if known.
    pub time: Option<Timestamp>,
    /// Accuracy of `time`: `seen` (observed), `reckoned` (estimated), `notAfter` (upper bound) or
    /// `unknown`.
    pub time_is: String,
    /// Whether this version is a deletion.
    pub deleted: bool,
    /// Number of writes to the key since it was created.
    pub version: Option<i64>,
    /// Fields that changed since the previous version.
    #[serde(default)]
    pub changes: Vec<Change>,
}

/// A changed field of a value.
#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct Change {
    /// Path of the field. Empty if the change applies to the entire value.
    pub field: String,
    /// Value before the change.
    pub before: Option<Value>,
    /// Value after the change.
    pub after: Option<Value>,
}

/// Differences between two restore points.
#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct Differences {
    /// Revisions of the two restore points.
    pub revisions: [i64; 2],
    /// Totals per Kubernetes resource and namespace, and per prefix for other keys.
    pub sums: Vec<Sum>,
    /// All keys that differ.
    pub keys: Vec<Difference>,
}

/// Number of differing keys for one Kubernetes resource and namespace, or for one prefix.
#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct Sum {
    /// Number of keys created.
    pub added: u64,
    /// Number of keys deleted.
    pub removed: u64,
    /// Number of keys modified.
    pub changed: u64,
    /// Resource type, for Kubernetes objects.
    pub resource: Option<String>,
    /// Namespace, for namespaced Kubernetes objects.
    pub namespace: Option<String>,
    /// Key prefix, for keys that are not Kubernetes objects.
    pub prefix: Option<String>,
}

/// A key that differs between two restore points.
#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct Difference {
    /// The etcd key.
    pub key: String,
    /// Type of change: `added`, `removed` or `changed`.
    pub change: String,
}

/// Plan of the next prune.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(super) struct PrunePlan {
    /// Every restore point, with the decision to keep or delete it.
    pub restore_points: Vec<Fate>,
}

/// Whether the next prune will keep or delete one restore point.
#[derive(Debug, Deserialize, JsonSchema)]
pub(super) struct Fate {
    /// Time of the restore point.
    pub time: Timestamp,
    /// Revision of the restore point.
    pub revision: i64,
    /// Whether the restore point will be kept.
    pub stays: bool,
    /// Reason why the restore point will be kept or deleted.
    pub reason: String,
}

/// An archive that is being inspected for one request.
pub(super) struct Inside<'a> {
    server: &'a Server,
    pub asked: &'a Asked,
    pub archive: Archive,
}

impl<'a> Inside<'a> {
    /// Selects the requested archive, or by default the one with the newest restore point.
    pub(super) fn of(server: &'a Server, asked: &'a Asked) -> Result<Self, Reply> {
        let (archive, ..) = server.points(asked)?;
        Ok(Self { server, asked, archive })
    }

    /// Returns `ARCHIVE@TIME` for the time in the parameter `field`, or `ARCHIVE@latest` if it is
    /// not set.
    pub(super) fn source(&self, field: &str) -> Result<String, Reply> {
        let at = self.asked.time(field)?.map_or_else(|| "latest".to_owned(), iso);
        Ok(format!("{}@{at}", self.archive.place))
    }

    pub(super) fn prefixes(&self, prefix: &str) -> Result<String, Reply> {
        let words = ["keys", "--tree", "--depth=1", "--write-out=json"];
        self.ask(&words, &[&self.source("at")?, prefix])
    }

    pub(super) fn keys(&self, prefix: &str) -> Result<String, Reply> {
        let limit = self.asked.number("limit", KEYS_MAX)?.unwrap_or(KEYS);
        let words = ["keys", &format!("--limit={limit}"), "--write-out=json"];
        self.ask(&words, &[&self.source("at")?, prefix])
    }

    /// Returns a Kubernetes object as redacted YAML, or any raw value if the user may see secrets
    /// and requested them.
    pub(super) fn value(&self, key: &str) -> Result<String, Reply> {
        let shown = if self.sees(key)? { "--show-secrets" } else { "-oyaml" };
        self.ask(&["get", shown], &[&self.source("at")?, key])
    }

    pub(super) fn history(&self, key: &str) -> Result<String, Reply> {
        let mut words = vec!["history", "--write-out=json"];
        words.extend(self.sees(key)?.then_some("--show-secrets"));
        self.ask(&words, &[&format!("{}@latest", self.archive.place), key])
    }

    pub(super) fn differences(&self, prefix: &str) -> Result<String, Reply> {
        if self.asked.field("from").is_none() {
            return Err(Reply::fault(
                400,
                "missing parameter: from",
                "set `from` to the start time of the comparison",
            ));
        }
        let (from, to) = (self.source("from")?, self.source("to")?);
        self.ask(&["diff", "--write-out=json"], &[&from, &to, prefix])
    }

    /// Returns the plan for restoring into a new single-member cluster.
    pub(super) fn restore_plan(&self) -> Result<String, Reply> {
        let directory = self.server.settings.state.join("restored");
        let directory = format!("--data-dir={}", directory.display());
        let words = ["restore", "--dry-run", "--allow-live-peers", "--skip-space-check"];
        self.ask(&[&words[..], &["--name=restored", &directory]].concat(), &[&self.source("at")?])
    }

    /// Returns the plan of the next scheduled prune, by running the job's own command with
    /// `--dry-run`.
    pub(super) fn prune_plan(&self) -> Result<String, Reply> {
        let name = format!("prune-{}", self.archive.name);
        let cluster = self.server.cluster(self.asked, |_, state| state.cluster.clone())?;
        let jobs = cluster.map(|cluster| jobs_of(&cluster).unwrap_or_default());
        let job = jobs.into_iter().flatten().find(|job| job.name == name);
        let Some(What::Commands(commands)) = job.map(|job| job.what) else {
            let remedy = "add `prune: {}` to the archive in the configuration; without it, all restore \
                 points are kept";
            return Err(Reply::fault(404, "this archive has no scheduled prune job", remedy));
        };
        let words = commands.iter().flatten().map(|word| match &**word {
            "--yes" => "--dry-run",
            word => word,
        });
        self.ask(&words.chain(["--write-out=json"]).collect::<Vec<_>>(), &[])
    }

    /// Whether to show secrets: the user must have the role and request them, and the access is
    /// logged. Otherwise, keys that are not Kubernetes objects are refused, because any of them may
    /// hold a secret.
    fn sees(&self, key: &str) -> Result<bool, Reply> {
        let who = &self.asked.who;
        match (self.asked.field("secrets") == Some("shown"), who.may(Role::SeeSecrets)) {
            (true, false) => Err(Reply::refused(Refusal::Role(Role::SeeSecrets))),
            (true, true) => {
                let (name, from) = (who.name.as_deref().unwrap_or("anonymous"), self.asked.from);
                let text =
                    format!("user {name} at {from} used role {}: {key:?}", Role::SeeSecrets.name());
                self.server.say(Level::Info, self.asked.cluster.clone(), text);
                Ok(true)
            }
            (false, _) if object(key).is_some() => Ok(false),
            (false, _) => Err(Reply::fault(
                403,
                "the value is hidden: it is not a Kubernetes object, so it may contain a secret",
                "sign in as a user with the role readSecrets, and add secrets=shown to the request",
            )),
        }
    }

    /// Runs a command and returns its standard output. `operands` come from the request, so they
    /// are placed after `--`.
    fn ask(&self, words: &[&str], operands: &[&str]) -> Result<String, Reply> {
        if operands.iter().any(|it| it.contains('\0')) {
            return Err(Reply::fault(
                400,
                "invalid key or prefix: it contains a NUL byte",
                "remove the NUL byte from the request",
            ));
        }
        let config = kept(&self.server.settings.state).display().to_string();
        let cluster = self.asked.cluster.as_deref().unwrap_or_default();
        let own = ["--config", &config, "--config-cluster", cluster, "--"];
        let words = words.iter().chain(&own).chain(operands).map(ToString::to_string);
        let ended = (self.server.settings.run)(&words.collect::<Vec<_>>());
        match ended {
            Ok(ended) if ended.code == Some(0) && ended.stdout.len() as u64 >= OUTPUT_MAX => {
                Err(Reply::fault(
                    413,
                    "the result is too large",
                    "use a longer prefix to select fewer keys",
                ))
            }
            Ok(ended) if ended.code == Some(0) => Ok(ended.stdout),
            Ok(ended) => Err(failed(&ended)),
            Err(error) => {
                let what = format!("cannot start a rekindle process to read the archive: {error}");
                Err(Reply::fault(
                    503,
                    what,
                    "check the rekindle binary and the resource limits on the agent's host",
                ))
            }
        }
    }
}

/// Parses a key as the name of a Kubernetes object.
pub(super) fn object(key: &str) -> Option<ObjectKey> {
    ObjectKey::parse(key.as_bytes(), KUBERNETES)
}

/// Converts a failed command into an error response. The exit codes are defined in
/// `crates/cli/src/failure.rs`.
fn failed(ended: &Ended) -> Reply {
    if ended.too_long {
        return Reply::fault(
            503,
            "reading the archive timed out",
            "run the command, such as `rekindle keys`, on the agent's host instead",
        );
    }
    let status = match ended.code {
        Some(2) => 400,
        Some(3) => 422,
        Some(4) => 409,
        Some(6) => 404,
        _ => 503,
    };
    let failure = ended.failure.as_ref();
    let what =
        failure.map_or("the rekindle process failed without an error message", |it| &it.message);
    let remedy = failure.and_then(|it| it.remedy.as_deref());
    Reply::fault(status, what, remedy.unwrap_or("check the archive with `rekindle archive verify`"))
}

/// Parses a command's JSON output for rendering.
pub(super) fn read<T: DeserializeOwned>(printed: &str) -> Result<T, Reply> {
    serde_json::from_str(printed).map_err(|error| {
        let what = format!("cannot parse the output of the rekindle process: {error}");
        Reply::fault(
            500,
            what,
            "restart the agent; the rekindle binary was probably replaced while the agent was \
             running",
        )
    })
}

fn json(printed: String) -> Reply {
    Reply::bytes("application/json", printed)
}

fn text(printed: String) -> Reply {
    Reply::bytes("text/plain; charset=utf-8", printed)
}

fn key(asked: &Asked) -> Result<&str, Reply> {
    asked
        .field("key")
        .ok_or_else(|| Reply::fault(400, "missing parameter: key", "set `key` to an etcd key"))
}

fn prefix(asked: &Asked) -> &str {
    asked.field("prefix").unwrap_or_default()
}

pub(super) fn prefixes(server: &Server, asked: &Asked) -> Answer {
    Inside::of(server, asked)?.prefixes(prefix(asked)).map(json)
}

pub(super) fn keys(server: &Server, asked: &Asked) -> Answer {
    Inside::of(server, asked)?.keys(prefix(asked)).map(json)
}

pub(super) fn value(server: &Server, asked: &Asked) -> Answer {
    Inside::of(server, asked)?.value(key(asked)?).map(text)
}

pub(super) fn history(server: &Server, asked: &Asked) -> Answer {
    Inside::of(server, asked)?.history(key(asked)?).map(json)
}

pub(super) fn differences(server: &Server, asked: &Asked) -> Answer {
    Inside::of(server, asked)?.differences(prefix(asked)).map(json)
}

pub(super) fn restore_plan(server: &Server, asked: &Asked) -> Answer {
    Inside::of(server, asked)?.restore_plan().map(text)
}

pub(super) fn prune_plan(server: &Server, asked: &Asked) -> Answer {
    Inside::of(server, asked)?.prune_plan().map(json)
}
