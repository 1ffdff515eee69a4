//! Serves backup contents and restore and prune plans by running `rekindle` commands that read the
//! archive.
//!
//! Invariants: only read-only commands run; request data is never interpreted as a flag; a user
//! without the `readSecrets` role sees only Kubernetes objects, whose secrets the commands redact.

use super::Server;
use super::auth::Refusal;
use super::request::ApiRequest;
use super::response::Reply;
use crate::jobs::{JobWork, jobs_of};
use crate::log::Level;
use crate::supervisor::saved_config_path;
use rekindle_config::{Archive, Role};
use rekindle_k8s::ObjectKey;
use rekindle_os::child::{ChildOutput, OUTPUT_MAX};
use rekindle_protocol::restore_point::ResolvedPoint;
use serde::de::DeserializeOwned;
use std::io;
use std::sync::Arc;

/// Runs a `rekindle` command with the given arguments and waits for it to exit.
pub type CommandRunner = Arc<dyn Fn(&[String]) -> io::Result<ChildOutput> + Send + Sync>;

/// Default number of keys in a response.
const KEYS_DEFAULT: usize = 1000;
pub(super) const KEYS_MAX: usize = 50_000;
/// Key prefix of Kubernetes objects.
pub(super) const KUBERNETES_PREFIX: &str = "/registry";

type BrowseResult = Result<Reply, Reply>;

/// The two parameters that select a restore point.
#[derive(Clone, Copy)]
pub(super) struct PointFields {
    /// The parameter with a time.
    pub time: &'static str,
    /// The parameter with the candidate that the user chose, which overrides the time.
    pub point: &'static str,
}

/// The restore point to show.
pub(super) const AT: PointFields = PointFields { time: "at", point: "point" };
/// The start of a comparison.
pub(super) const FROM: PointFields = PointFields { time: "from", point: "fromPoint" };
/// The end of a comparison.
pub(super) const TO: PointFields = PointFields { time: "to", point: "toPoint" };

/// Another position in the cluster, timeline or base backup that the request has chosen, if any.
pub(super) fn in_chosen_history(request: &ApiRequest, position: &str) -> Option<String> {
    let point = request.point(AT.point).ok()??;
    let (history, _) = point.split_once(':')?;
    Some(format!("{history}:{position}"))
}

/// An archive that is being inspected for one request.
pub(super) struct ArchiveBrowser<'a> {
    pub server: &'a Server,
    pub request: &'a ApiRequest,
    pub archive: Archive,
}

impl<'a> ArchiveBrowser<'a> {
    /// Selects the requested archive, or by default the one with the newest restore point.
    pub(super) fn new(server: &'a Server, request: &'a ApiRequest) -> Result<Self, Reply> {
        let (archive, ..) = server.select_archive(request)?;
        Ok(Self { server, request, archive })
    }

    /// Returns `ARCHIVE@POINT` for the chosen candidate, else for the time, else for `latest`.
    pub(super) fn source(&self, fields: PointFields) -> Result<String, Reply> {
        Ok(format!("{}@{}", self.archive.place, self.point(fields)?))
    }

    fn point(&self, fields: PointFields) -> Result<String, Reply> {
        let time = self.request.time(fields.time)?.map(|time| time.to_string());
        Ok(self.request.point(fields.point)?.or(time).unwrap_or_else(|| "latest".to_owned()))
    }

    /// Resolves a restore point as a restore does. With `base`, `point` is the time of the base
    /// backup that has this revision.
    pub(super) fn resolve(&self, point: &str, base: Option<i64>) -> Result<ResolvedPoint, Reply> {
        let base = base.map(|revision| format!("--base={revision}"));
        let args: Vec<_> = ["archive", "resolve"].into_iter().chain(base.as_deref()).collect();
        parse_output(&self.run_command(&args, &[&format!("{}@{point}", self.archive.place)])?)
    }

    /// Resolves the restore point to show. Also returns the request with that exact point, because
    /// `latest` may mean another one a moment later.
    pub(super) fn pin(&self) -> Result<(ResolvedPoint, ApiRequest), Reply> {
        let resolved = self.resolve(&self.point(AT)?, None)?;
        let mut request = self.request.clone();
        request.fields.insert(0, (AT.point.to_owned(), resolved.point.clone()));
        Ok((resolved, request))
    }

    /// Lists the writes between two restore points. The list has no values.
    pub(super) fn period(&self, prefix: &str) -> Result<String, Reply> {
        let since = format!("--since={}", self.point(FROM)?);
        let namespace = self.request.field("namespace").map(|name| format!("--namespace={name}"));
        let mut args = vec!["history", &since, "--write-out=json"];
        args.extend(namespace.as_deref());
        // The list names the gaps that make it incomplete.
        Ok(self.run_in_part(&args, &[&self.source(TO)?, prefix])?.0)
    }

    pub(super) fn prefixes(&self, prefix: &str) -> Result<String, Reply> {
        let args = ["keys", "--tree", "--depth=1", "--write-out=json"];
        self.run_command(&args, &[&self.source(AT)?, prefix])
    }

    pub(super) fn keys(&self, prefix: &str) -> Result<String, Reply> {
        let limit = self.request.number("limit", KEYS_MAX)?.unwrap_or(KEYS_DEFAULT);
        let args = ["keys", &format!("--limit={limit}"), "--write-out=json"];
        self.run_command(&args, &[&self.source(AT)?, prefix])
    }

    /// Returns a Kubernetes object as redacted YAML, or any raw value if the user may see secrets
    /// and requested them.
    pub(super) fn value(&self, key: &str) -> Result<String, Reply> {
        let shown = if self.may_show_secrets(key)? { "--show-secrets" } else { "-oyaml" };
        let (value, fault) = self.run_in_part(&["get", shown], &[&self.source(AT)?, key])?;
        Ok(value + &fault.map(|fault| format!("# {fault}\n")).unwrap_or_default())
    }

    pub(super) fn history(&self, key: &str) -> Result<String, Reply> {
        let mut args = vec!["history", "--write-out=json"];
        args.extend(self.may_show_secrets(key)?.then_some("--show-secrets"));
        let latest = in_chosen_history(self.request, "latest");
        let source = format!("{}@{}", self.archive.place, latest.as_deref().unwrap_or("latest"));
        self.run_command(&args, &[&source, key])
    }

    pub(super) fn differences(&self, prefix: &str) -> Result<String, Reply> {
        if self.request.field("from").is_none() {
            return Err(Reply::error(
                400,
                "missing parameter: from",
                "set `from` to the start time of the comparison",
            ));
        }
        let (from, to) = (self.source(FROM)?, self.source(TO)?);
        self.run_command(&["diff", "--write-out=json"], &[&from, &to, prefix])
    }

    /// Returns the plan for restoring into a new single-member cluster.
    pub(super) fn restore_plan(&self) -> Result<String, Reply> {
        let directory = self.server.settings.state.join("restored");
        let directory = format!("--data-dir={}", directory.display());
        let args = ["restore", "--dry-run", "--allow-live-peers", "--skip-space-check"];
        self.run_command(
            &[&args[..], &["--name=restored", &directory]].concat(),
            &[&self.source(AT)?],
        )
    }

    /// Returns the plan of the next scheduled prune, by running the job's own command with
    /// `--dry-run`.
    pub(super) fn prune_plan(&self) -> Result<String, Reply> {
        let name = format!("prune-{}", self.archive.name);
        let cluster = self.server.with_cluster(self.request, |_, state| state.cluster.clone())?;
        let jobs = cluster.map(|cluster| jobs_of(&cluster).unwrap_or_default());
        let job = jobs.into_iter().flatten().find(|job| job.name == name);
        let Some(JobWork::Commands(commands)) = job.map(|job| job.work) else {
            let remedy = "add `prune: {}` to the archive in the configuration; without it, all restore \
                 points are kept";
            return Err(Reply::error(404, "this archive has no scheduled prune job", remedy));
        };
        let args = commands.iter().flatten().map(|word| match &**word {
            "--yes" => "--dry-run",
            word => word,
        });
        self.run_command(&args.chain(["--write-out=json"]).collect::<Vec<_>>(), &[])
    }

    /// Whether to show secrets: the user must have the role and request them, and the access is
    /// logged. Otherwise, keys that are not Kubernetes objects are refused, because any of them may
    /// hold a secret.
    fn may_show_secrets(&self, key: &str) -> Result<bool, Reply> {
        let who = &self.request.principal;
        match (self.request.field("secrets") == Some("shown"), who.has_role(Role::SeeSecrets)) {
            (true, false) => Err(Reply::refused(Refusal::Role(Role::SeeSecrets))),
            (true, true) => {
                let (name, from) =
                    (who.name.as_deref().unwrap_or("anonymous"), self.request.peer_ip);
                let text =
                    format!("user {name} at {from} used role {}: {key:?}", Role::SeeSecrets.name());
                self.server.log(Level::Info, self.request.cluster.clone(), text);
                Ok(true)
            }
            (false, _) if parse_object_key(key).is_some() => Ok(false),
            (false, _) => Err(Reply::error(
                403,
                "the value is hidden: it is not a Kubernetes object, so it may contain a secret",
                "sign in as a user with the role readSecrets, and add secrets=shown to the request",
            )),
        }
    }

    /// Runs a command and returns its standard output. `operands` come from the request, so they
    /// are placed after `--`.
    fn run_command(&self, args: &[&str], operands: &[&str]) -> Result<String, Reply> {
        let ended = self.run(args, operands)?;
        if ended.code == Some(0) { Ok(ended.stdout) } else { Err(failure_reply(&ended)) }
    }

    /// Like [`Self::run_command`], but also returns an incomplete result, with the message that says so.
    fn run_in_part(
        &self,
        args: &[&str],
        operands: &[&str],
    ) -> Result<(String, Option<String>), Reply> {
        let ended = self.run(args, operands)?;
        match &ended.failure {
            _ if ended.code == Some(0) => Ok((ended.stdout, None)),
            Some(failure) if !ended.stdout.is_empty() && !ended.timed_out => {
                Ok((ended.stdout, Some(failure.message.clone())))
            }
            _ => Err(failure_reply(&ended)),
        }
    }

    fn run(&self, args: &[&str], operands: &[&str]) -> Result<ChildOutput, Reply> {
        if args.iter().chain(operands).any(|it| it.contains('\0')) {
            return Err(Reply::error(
                400,
                "invalid key or prefix: it contains a NUL byte",
                "remove the NUL byte from the request",
            ));
        }
        let config = saved_config_path(&self.server.settings.state).display().to_string();
        let cluster = self.request.cluster.as_deref().unwrap_or_default();
        let own = ["--config", &config, "--config-cluster", cluster, "--"];
        let args = args.iter().chain(&own).chain(operands).map(ToString::to_string);
        let ended = (self.server.settings.run)(&args.collect::<Vec<_>>());
        match ended {
            Ok(ended) if ended.stdout.len() as u64 >= OUTPUT_MAX => Err(Reply::error(
                413,
                "the result is too large",
                "use a longer prefix to select fewer keys",
            )),
            Ok(mut ended) => {
                // Advice must name the user's configuration, not the agent's private copy.
                if let Some(remedy) = ended.failure.as_mut().and_then(|it| it.remedy.as_mut()) {
                    *remedy =
                        remedy.replace(&config, &self.server.settings.config.to_string_lossy());
                }
                Ok(ended)
            }
            Err(error) => {
                let message =
                    format!("cannot start a rekindle process to read the archive: {error}");
                Err(Reply::error(
                    503,
                    message,
                    "check the rekindle binary and the resource limits on the agent's host",
                ))
            }
        }
    }
}

/// Parses a key as the name of a Kubernetes object.
pub(super) fn parse_object_key(key: &str) -> Option<ObjectKey> {
    ObjectKey::parse(key.as_bytes(), KUBERNETES_PREFIX)
}

fn failure_reply(ended: &ChildOutput) -> Reply {
    error_reply(ended).with_candidates(ended.failure.as_ref())
}

/// Converts a failed command into an error response. The exit codes are defined in
/// `crates/cli/src/failure.rs`.
fn error_reply(ended: &ChildOutput) -> Reply {
    if ended.timed_out {
        return Reply::error(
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
    let message =
        failure.map_or("the rekindle process failed without an error message", |it| &it.message);
    let remedy = failure.and_then(|it| it.remedy.as_deref());
    Reply::error(
        status,
        message,
        remedy.unwrap_or("check the archive with `rekindle archive verify`"),
    )
}

/// Parses a command's JSON output for rendering.
pub(super) fn parse_output<T: DeserializeOwned>(stdout: &str) -> Result<T, Reply> {
    serde_json::from_str(stdout).map_err(|error| {
        let message = format!("cannot parse the output of the rekindle process: {error}");
        Reply::error(
            500,
            message,
            "restart the agent; the rekindle binary was probably replaced while the agent was \
             running",
        )
    })
}

fn json_reply(stdout: String) -> Reply {
    Reply::bytes("application/json", stdout)
}

fn text_reply(stdout: String) -> Reply {
    Reply::bytes("text/plain; charset=utf-8", stdout)
}

fn key(request: &ApiRequest) -> Result<&str, Reply> {
    request
        .field("key")
        .ok_or_else(|| Reply::error(400, "missing parameter: key", "set `key` to an etcd key"))
}

fn prefix(request: &ApiRequest) -> &str {
    request.field("prefix").unwrap_or_default()
}

pub(super) fn prefixes(server: &Server, request: &ApiRequest) -> BrowseResult {
    ArchiveBrowser::new(server, request)?.prefixes(prefix(request)).map(json_reply)
}

pub(super) fn keys(server: &Server, request: &ApiRequest) -> BrowseResult {
    ArchiveBrowser::new(server, request)?.keys(prefix(request)).map(json_reply)
}

pub(super) fn value(server: &Server, request: &ApiRequest) -> BrowseResult {
    ArchiveBrowser::new(server, request)?.value(key(request)?).map(text_reply)
}

pub(super) fn history(server: &Server, request: &ApiRequest) -> BrowseResult {
    ArchiveBrowser::new(server, request)?.history(key(request)?).map(json_reply)
}

pub(super) fn differences(server: &Server, request: &ApiRequest) -> BrowseResult {
    ArchiveBrowser::new(server, request)?.differences(prefix(request)).map(json_reply)
}

pub(super) fn restore_plan(server: &Server, request: &ApiRequest) -> BrowseResult {
    ArchiveBrowser::new(server, request)?.restore_plan().map(text_reply)
}

pub(super) fn prune_plan(server: &Server, request: &ApiRequest) -> BrowseResult {
    ArchiveBrowser::new(server, request)?.prune_plan().map(json_reply)
}
