//! `kubectl rekindle restore`: creates an `EtcdRestore`, confirms its plan and follows it.

use super::run_now::{POLL_INTERVAL, UNHANDLED_GRACE_PERIOD, api_failure};
use super::{DEFAULT_NAMESPACE, kube_client};
use crate::output::print;
use crate::terminal::stop_flag;
use clap::Args as ClapArgs;
use jiff::{Timestamp, Zoned};
use kube::api::{DeleteParams, ObjectMeta, Patch, PatchParams, PostParams};
use kube::{Api, ResourceExt};
use rekindle_archive::points::Position;
use rekindle_config::parse_duration;
use rekindle_operator::resources::{
    EtcdRestore, EtcdRestoreSpec, RestoreMember, RestoreOverrides, RestorePhase, RestorePlan,
    RestorePoint, RestoreSource, RestoreStatus, StatefulSetRef,
};
use rekindle_operator::restore_message::{RefusalPart, StoredRefusal};
use rekindle_ops::runtime::calls::CallRunner;
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::error::Failure;
use rekindle_ops::runtime::options::{MomentOptions, PointOptions};
use rekindle_ops::runtime::time::now;
use rekindle_ops::source::point::{
    absolute_point, parse_selector, point_text, selector_from_options,
};
use rekindle_os::advice;
use rekindle_os::command::ShellCommand;
use rekindle_os::text::{escape_controls, revision_range};
use rekindle_protocol::exit::Code;
use rekindle_protocol::failure_kind::FailureKind;
use rekindle_protocol::restore_job::SpecAdvice;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Maximum duration of one request to the API server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Restore the etcd cluster in a StatefulSet through the operator.
///
/// Creates an EtcdRestore, prints its plan and asks for confirmation. The operator then stops the
/// pods, restores every member's volume and starts the pods. Old data is renamed, never deleted.
/// After confirmation, Ctrl-C does not stop the restore; delete the EtcdRestore to roll it back.
///
/// With --member, only that member is replaced. The others keep serving, and no backup is read.
#[derive(Debug, ClapArgs)]
pub(crate) struct RestoreArgs {
    /// Name of the StatefulSet.
    #[arg(value_name = "STATEFULSET")]
    pub stateful_set: String,
    /// Name of the EtcdBackupConfiguration whose backups are restored.
    #[arg(long, value_name = "NAME")]
    pub configuration: String,
    /// Replace only the member of this pod, with a copy of the data from the other members.
    #[arg(long, value_name = "POD", conflicts_with_all = ["to_time", "to_revision", "latest", "point", "storage", "snapshot", "allow_live_cluster", "reset_root_password"])]
    pub member: Option<String>,
    /// Restore even if the result lacks data that the storage has. With --member, replace the member
    /// even if it has writes that the cluster lacks.
    #[arg(long)]
    pub accept_loss: bool,
    /// Namespace of the StatefulSet [default: that of --namespace]
    #[arg(long, value_name = "NAME")]
    pub target_namespace: Option<String>,
    /// Name of etcd's container [default: the only container, or the one named etcd]
    #[arg(long, value_name = "NAME")]
    pub container: Option<String>,
    #[command(flatten)]
    pub moment: MomentOptions,
    /// Any restore point that may follow ARCHIVE@, such as a name, CLUSTER:POINT or TIMELINE:POINT.
    #[arg(long, value_name = "POINT", conflicts_with_all = ["to_time", "to_revision", "latest", "snapshot"])]
    pub point: Option<String>,
    /// Remote storage of the configuration to restore from [default: the first]
    #[arg(long, value_name = "NAME")]
    pub storage: Option<String>,
    /// File name of a snapshot in that storage [default: the archive, or else the newest snapshot]
    #[arg(long, value_name = "NAME", conflicts_with_all = ["to_time", "to_revision", "latest"])]
    pub snapshot: Option<String>,
    /// Restore even if the cluster has quorum. All writes after the restore point are lost.
    #[arg(long)]
    pub allow_live_cluster: bool,
    /// State that the controller that owns the StatefulSet is paused.
    #[arg(long)]
    pub owner_paused: bool,
    /// State that the preStop hook of etcd's container removes no member, as in Milvus's image.
    #[arg(long)]
    pub allow_pre_stop_hook: bool,
    /// Keep root's current password in the restored data, instead of the password in the backup.
    #[arg(long)]
    pub reset_root_password: bool,
    /// Print the plan without restoring anything.
    #[arg(long)]
    pub dry_run: bool,
    /// Do not ask for confirmation.
    #[arg(long)]
    pub yes: bool,
    /// Namespace of the operator and the EtcdBackupConfiguration.
    #[arg(long, short, value_name = "NAME", default_value = DEFAULT_NAMESPACE)]
    pub namespace: String,
    /// Kubeconfig file for the Kubernetes API [default: KUBECONFIG, or ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// Maximum time to wait for the plan.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "10m")]
    pub plan_timeout: Duration,
}

pub(super) fn run(context: &Context, args: &RestoreArgs) -> Result<(), Failure> {
    let generate_name = Some(format!("{}-", args.stateful_set));
    let metadata = ObjectMeta { generate_name, ..ObjectMeta::default() };
    let restore = EtcdRestore { metadata, spec: restore_spec(args)?, status: None };
    let calls = CallRunner::new(stop_flag()?)?;
    let client = calls.wait(kube_client(args.kubeconfig.as_deref()))?;
    let api: Api<EtcdRestore> = Api::namespaced(client, &args.namespace);
    let created = request(&calls, api.create(&PostParams::default(), &restore));
    let name = created.map_err(|failure| match (&args.member, failure.code) {
        (Some(_), Code::Usage) => failure.remedy(
            "check the names. If the error is about spec.source, upgrade the operator and its CRDs",
        ),
        _ => failure,
    })?;
    let name = name.name_any();
    let mut session = Session { args, calls, api, name, last_line: String::new() };
    let plan_id = match session.review(context) {
        Ok(Some(plan_id)) => plan_id,
        Ok(None) => return session.delete(),
        Err(failure) => return Err(session.abandon(failure)),
    };
    match session.confirm_and_follow(&plan_id) {
        Ok(()) => Ok(()),
        Err(failure) if failure.code == Code::Refused => Err(session.abandon(failure)),
        Err(failure) if failure.code == Code::Interrupted => {
            let message = "interrupted: stopped following the restore, which was not cancelled";
            let (phrase, purpose) = match args.member {
                Some(_) => (", or stop it with ", "stop the replacement"),
                None => (", or roll it back with ", "roll back the restore"),
            };
            Err(Failure::new(Code::Interrupted, message).remedy(advice!(
                "check it with ",
                session.kubectl("get").purpose("show the state of the restore"),
                phrase,
                session.kubectl("delete").purpose(purpose)
            )))
        }
        Err(failure) => Err(failure.remedy(advice!(
            "read the details with ",
            session.kubectl("describe").purpose("show the details of the restore")
        ))),
    }
}

/// The restore point of the flags. Times are resolved with this host's clock and zone. A plain time
/// or revision goes into its own field.
fn restore_point(args: &RestoreArgs) -> Result<Option<RestorePoint>, Failure> {
    let options = PointOptions { moment: args.moment.clone(), timeline: None };
    let text = match &args.point {
        Some(text) => absolute_point(text, &Zoned::now())?,
        None => point_text(&selector_from_options(&options, now())?.unwrap_or_default()),
    };
    let plain = parse_selector(&text, now()).ok().filter(|selector| !selector.has_scope());
    let mut point = RestorePoint::default();
    match plain.map(|selector| selector.at) {
        Some(Position::Latest | Position::Base) => return Ok(None),
        Some(Position::Revision(revision)) => point.revision = Some(revision.get()),
        Some(Position::Time(moment)) => {
            let time = Timestamp::from_millisecond(moment.0)
                .map_err(|error| Failure::usage(format!("invalid time {text}: {error}")))?;
            point.time = Some(time.to_string());
        }
        None => point.at = Some(text),
    }
    Ok(Some(point))
}

fn restore_spec(args: &RestoreArgs) -> Result<EtcdRestoreSpec, Failure> {
    let configuration = args.configuration.clone();
    let (member, configuration) = match args.member.clone() {
        Some(pod) => (
            Some(RestoreMember { pod, configuration, accept_loss: args.accept_loss }),
            String::new(),
        ),
        None => (None, configuration),
    };
    Ok(EtcdRestoreSpec {
        stateful_set: StatefulSetRef {
            name: args.stateful_set.clone(),
            namespace: args.target_namespace.clone(),
            container: args.container.clone(),
        },
        source: RestoreSource {
            configuration,
            storage: args.storage.clone(),
            snapshot: args.snapshot.clone(),
        },
        overrides: (args.accept_loss && member.is_none())
            .then(|| RestoreOverrides { accept_loss: true, ..RestoreOverrides::default() }),
        member,
        point: restore_point(args)?,
        allow_live_cluster: args.allow_live_cluster,
        owner_paused: args.owner_paused,
        allow_pre_stop_hook: args.allow_pre_stop_hook,
        reset_root_password: args.reset_root_password,
        ..EtcdRestoreSpec::default()
    })
}

/// Waits for one request. A failure that may pass has the code [`Code::Transient`].
fn request<T>(
    calls: &CallRunner,
    call: impl Future<Output = kube::Result<T>>,
) -> Result<T, Failure> {
    calls.wait(async {
        let timed_out = |_| Failure::new(Code::Transient, "the Kubernetes API server timed out");
        let result = tokio::time::timeout(REQUEST_TIMEOUT, call).await.map_err(timed_out)?;
        result.map_err(|error| match error {
            kube::Error::Api(answer) if answer.code == 422 => {
                Failure::usage(answer.message.clone())
            }
            kube::Error::Api(answer) if matches!(answer.code, 409 | 429 | 500..) => {
                Failure::new(Code::Transient, answer.message.clone())
            }
            error => api_failure(error),
        })
    })
}

/// One `EtcdRestore` that this command created.
struct Session<'a> {
    args: &'a RestoreArgs,
    calls: CallRunner,
    api: Api<EtcdRestore>,
    name: String,
    /// The line of progress that was printed last.
    last_line: String,
}

impl Session<'_> {
    /// Prints the plan, and returns its ID if the user confirms it. Returns `None` for a dry run.
    fn review(&mut self, context: &Context) -> Result<Option<String>, Failure> {
        self.report(format!("EtcdRestore {} created", self.name))?;
        let started = Instant::now();
        let status = loop {
            match self.status()? {
                Some(status) if status.phase != RestorePhase::Planning => break status,
                // The CRD's default status has no generation.
                Some(status)
                    if status.observed_generation.is_some()
                        || started.elapsed() >= UNHANDLED_GRACE_PERIOD =>
                {
                    self.report_phase(&status)?;
                }
                _ => {}
            }
            if started.elapsed() >= self.args.plan_timeout {
                let message = format!("timed out waiting for the plan: {}", self.last_line);
                let pods = ShellCommand::new("kubectl").flag("-n", &self.args.namespace);
                return Err(Failure::new(Code::Transient, message).remedy(format!(
                    "raise --plan-timeout, or check that the operator runs: {}",
                    pods.args(["get", "pods"])
                )));
            }
            self.pause()?;
        };
        if let Some(plan) = &status.plan {
            print(&render_plan(self.args, plan))?;
        }
        let Some(plan) = status.plan.as_ref().filter(|_| status.phase != RestorePhase::Refused)
        else {
            return Err(refusal(&status));
        };
        if self.args.dry_run {
            return Ok(None);
        }
        if !self.args.yes {
            context.confirm(match self.args.member {
                Some(_) => "The member will be replaced.",
                None => "The pods will be stopped, and the data of every member will be replaced.",
            })?;
        }
        self.calls.check_interrupted()?;
        Ok(Some(plan.id.clone()))
    }

    fn confirm_and_follow(&mut self, plan_id: &str) -> Result<(), Failure> {
        let patch = Patch::Merge(serde_json::json!({"spec": {"confirm": plan_id}}));
        let params = PatchParams::default();
        while let Err(failure) = request(&self.calls, self.api.patch(&self.name, &params, &patch)) {
            if failure.code != Code::Transient {
                return Err(failure);
            }
            self.report(format!("Retrying: {}", failure.message))?;
            self.pause()?;
        }
        self.report("Confirmed. The restore continues if you interrupt this command.".to_owned())?;
        loop {
            if let Some(status) = self.status()? {
                match outcome(&status, plan_id) {
                    Some(result) => return result.and_then(|()| self.report_phase(&status)),
                    // The confirmation is the second generation of the spec.
                    None if status.observed_generation == Some(1) => {}
                    None => self.report_phase(&status)?,
                }
            }
            self.pause()?;
        }
    }

    /// The current status, or `None` if the API server did not return it.
    fn status(&mut self) -> Result<Option<RestoreStatus>, Failure> {
        let found = request(&self.calls, self.api.get_opt(&self.name));
        match found {
            Ok(Some(restore)) => Ok(Some(restore.status.unwrap_or_default())),
            Ok(None) => {
                Err(Failure::new(Code::Failed, format!("EtcdRestore {} was deleted", self.name)))
            }
            Err(failure) if failure.code == Code::Interrupted => Err(failure),
            Err(failure) => self.report(format!("Retrying: {}", failure.message)).map(|()| None),
        }
    }

    fn report_phase(&mut self, status: &RestoreStatus) -> Result<(), Failure> {
        match status.message.as_str() {
            "" => self.report(format!("{:?}", status.phase)),
            message => self.report(format!("{:?}: {message}", status.phase)),
        }
    }

    /// Prints a line of progress, unless it repeats the previous one.
    fn report(&mut self, line: String) -> Result<(), Failure> {
        let line = escape_controls(&line).into_owned();
        if line != self.last_line {
            print(&format!("{line}\n"))?;
            self.last_line = line;
        }
        Ok(())
    }

    fn pause(&self) -> Result<(), Failure> {
        self.calls.sleep(POLL_INTERVAL)
    }

    /// Deletes a restore that has changed nothing.
    fn delete(&mut self) -> Result<(), Failure> {
        // The interrupt that ended the review must not cancel its cleanup.
        self.calls.stop().store(false, Ordering::Relaxed);
        let deleted = request(&self.calls, self.api.delete(&self.name, &DeleteParams::default()));
        match deleted {
            Err(failure) if failure.code != Code::NotFound => {
                let (name, command) = (&self.name, self.kubectl("delete"));
                let message = format!("cannot delete EtcdRestore {name}: {}", failure.message);
                Err(Failure::new(failure.code, format!("{message}; delete it with `{command}`")))
            }
            _ => self.report(format!("EtcdRestore {} deleted", self.name)),
        }
    }

    /// Deletes the restore because of `failure`, and returns that failure.
    fn abandon(&mut self, failure: Failure) -> Failure {
        match self.delete() {
            Ok(()) => failure,
            Err(cleanup) => failure.append(&cleanup.message),
        }
    }

    fn kubectl(&self, verb: &str) -> ShellCommand {
        let kubeconfig = self.args.kubeconfig.as_ref().map(|path| path.display());
        ShellCommand::new("kubectl")
            .optional_flag("--kubeconfig", kubeconfig)
            .flag("-n", &self.args.namespace)
            .args([verb, "etcdrestore", &self.name])
    }
}

fn refusal(status: &RestoreStatus) -> Failure {
    let StoredRefusal { kind, parts } = StoredRefusal::read(status);
    let message: String = parts.into_iter().map(for_command_line).collect();
    let failure = Failure::refused(escape_controls(&message)).of_kind(kind);
    match kind {
        FailureKind::LiveCluster => {
            failure.remedy("to replace the cluster's data anyway, pass --allow-live-cluster")
        }
        FailureKind::NeedsOverrides => failure
            .remedy("create an EtcdRestore with that field; see kubectl explain etcdrestore.spec"),
        _ => failure,
    }
}

/// A refusal names the fields of the resource, which this command sets with flags.
fn for_command_line(part: RefusalPart<'_>) -> &str {
    match part {
        RefusalPart::Text(text) => text,
        RefusalPart::Advice(advice) => match advice {
            SpecAdvice::OwnerPaused => "pass --owner-paused",
            SpecAdvice::AllowPreStopHook => "pass --allow-pre-stop-hook",
            SpecAdvice::ResetRootPassword => "pass --reset-root-password",
            SpecAdvice::Choices => "run the command again with one of these:",
            SpecAdvice::Point => "--point",
            SpecAdvice::Snapshot => "--snapshot",
            SpecAdvice::AcceptLoss => "pass --accept-loss",
        },
    }
}

/// The result of a restore whose plan `plan_id` was confirmed, or `None` while it runs.
fn outcome(status: &RestoreStatus, plan_id: &str) -> Option<Result<(), Failure>> {
    let failed = |summary: &str| {
        let mut message = format!("{summary}: {}", status.message);
        if let Some(cause) = status.failure.as_ref().filter(|cause| !message.contains(*cause)) {
            message = format!("{message} (cause: {cause})");
        }
        Some(Err(Failure::new(Code::Failed, escape_controls(&message))))
    };
    let has_other_plan = status.plan.as_ref().is_some_and(|plan| plan.id != plan_id);
    match status.phase {
        RestorePhase::Done => Some(Ok(())),
        RestorePhase::Refused => Some(Err(refusal(status))),
        RestorePhase::AwaitingConfirmation if has_other_plan => {
            let failure = Failure::refused("the plan changed after it was shown");
            Some(Err(failure.remedy("run the command again to review the new plan")))
        }
        RestorePhase::RolledBack => failed("restore rolled back"),
        RestorePhase::Failed => failed("restore failed"),
        _ => None,
    }
}

fn render_plan(args: &RestoreArgs, plan: &RestorePlan) -> String {
    let namespace = args.target_namespace.as_ref().unwrap_or(&args.namespace);
    let revision = match plan.bump_revision {
        0 => plan.revision.to_string(),
        bump => format!("{}, which will be raised by {bump}", plan.revision),
    };
    let lost = match plan.latest_revision {
        Some(latest) if latest > plan.revision => {
            format!("{}, and any later writes", revision_range(plan.revision + 1, latest))
        }
        _ => format!("any writes after revision {}", plan.revision),
    };
    let quorum = plan.has_quorum.map_or("unknown", |has| if has { "yes" } else { "no" });
    let mut rows = vec![
        ("StatefulSet", format!("{namespace}/{}", args.stateful_set)),
        ("Quorum", quorum.to_owned()),
    ];
    if args.member.is_none() {
        rows.extend([
            ("Source", plan.source.clone()),
            ("Revision", revision),
            ("Time", plan.time.clone().unwrap_or_else(|| "unknown".to_owned())),
            ("Data loss", lost),
        ]);
    }
    rows.push(("Data directory", plan.data_dir.clone()));
    rows.extend(plan.wal_dir.clone().map(|path| ("WAL directory", path)));
    if plan.resets_root_password {
        rows.push((
            "Root password",
            "will keep its current value, not the value in the backup".to_owned(),
        ));
    }
    rows.extend(plan.members.iter().map(|member| {
        let (urls, claims) = (member.peer_urls.join(","), member.claims.join(", "));
        ("Member", format!("{}={urls} (pod {}, on {claims})", member.name, member.pod))
    }));
    rows.extend(plan.steps.iter().map(|step| ("Step", step.clone())));
    rows.extend(plan.warnings.iter().map(|warning| ("Warning", warning.clone())));
    let rows = rows.iter().map(|(label, text)| format!("  {label:<16}{}\n", escape_controls(text)));
    format!("Plan {}\n{}", escape_controls(&plan.id), rows.collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: RestoreArgs,
    }

    fn args(flags: &[&str]) -> RestoreArgs {
        Line::parse_from([&["restore", "etcd", "--configuration", "prod"], flags].concat()).args
    }

    #[test]
    fn restore_points_are_those_of_rekindle_restore() {
        let point = |flags: &[&str]| restore_spec(&args(flags)).map(|spec| spec.point);
        let time = |text| point(&["--to-time", text]).unwrap().unwrap().time.unwrap();
        assert_eq!(point(&[]).unwrap(), None);
        assert_eq!(point(&["--to-revision", "4,711"]).unwrap().unwrap().revision, Some(4711));
        assert_eq!(time("2026-07-20T14:00:00+02:00"), "2026-07-20T12:00:00Z");
        assert!(time("10 minutes ago").parse::<Timestamp>().unwrap() < Timestamp::now());
        assert_eq!(point(&["--to-time", "soon"]).unwrap_err().code, Code::Usage);
        let at = |flag, text| point(&[flag, text]).unwrap().unwrap().at.unwrap();
        assert_eq!(at("--point", "before-upgrade"), "before-upgrade");
        assert_eq!(at("--point", "bases/x.base"), "x.base");
        assert_eq!(at("--to-revision", "a1:7"), "a1:7");
        assert!(at("--point", "a1:10m").strip_prefix("a1:").unwrap().parse::<Timestamp>().is_ok());
        assert_eq!(point(&["--point", "7"]).unwrap().unwrap().revision, Some(7));
        assert_eq!(point(&["--point", "other@7"]).unwrap_err().code, Code::Usage);
    }

    #[test]
    fn candidates_are_offered_as_flags() {
        use SpecAdvice::{Choices, Point, Snapshot};
        let message = format!("{Choices} {Point} \"a1:7\"; {Snapshot} \"x.db\"");
        let failure = refusal(&RestoreStatus { message, ..Default::default() });
        assert!(failure.message.ends_with(r#"these: --point "a1:7"; --snapshot "x.db""#));
    }

    #[test]
    fn phases_map_to_exit_codes() {
        let cases = [
            (RestorePhase::Done, "a", Some(Ok(()))),
            (RestorePhase::Refused, "a", Some(Err(Code::Refused))),
            (RestorePhase::RolledBack, "a", Some(Err(Code::Failed))),
            (RestorePhase::Failed, "a", Some(Err(Code::Failed))),
            (RestorePhase::AwaitingConfirmation, "b", Some(Err(Code::Refused))),
            (RestorePhase::AwaitingConfirmation, "a", None),
            (RestorePhase::RollingBack, "a", None),
        ];
        for (phase, id, expected) in cases {
            let plan = Some(RestorePlan { id: id.to_owned(), ..RestorePlan::default() });
            let status = RestoreStatus { phase, plan, ..RestoreStatus::default() };
            let code = outcome(&status, "a").map(|result| result.map_err(|failure| failure.code));
            assert_eq!(code, expected, "{phase:?}");
        }
    }

    #[test]
    fn a_refusal_gets_the_remedy_of_its_kind() {
        for (refusal_kind, message, want) in [
            (Some(FailureKind::LiveCluster), "reworded", FailureKind::LiveCluster),
            (Some(FailureKind::Refused), "set allowLiveCluster", FailureKind::Refused),
            (Some(FailureKind::NeedsOverrides), "reworded", FailureKind::NeedsOverrides),
            (None, "set allowLiveCluster", FailureKind::Refused),
        ] {
            let message = message.to_owned();
            let failure = refusal(&RestoreStatus { refusal_kind, message, ..Default::default() });
            assert_eq!(failure.kind, want);
            assert_eq!(failure.remedy.is_some(), want != FailureKind::Refused);
        }
    }

    #[test]
    fn plan_shows_the_loss_and_escapes_status_text() {
        let plan = RestorePlan {
            revision: 7,
            latest_revision: Some(9),
            warnings: vec!["one\ntwo\u{1b}[2J".to_owned()],
            ..RestorePlan::default()
        };
        let text = render_plan(&args(&["--target-namespace", "db"]), &plan);
        assert!(text.contains("db/etcd") && text.contains("revisions 8 to 9"), "{text}");
        assert!(!text.contains("\ntwo") && !text.contains('\u{1b}'), "{text}");
    }
}
