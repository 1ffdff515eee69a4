//! Diagnoses the cluster, this host's member and the backups.

mod backups;
mod local_member;
mod stopped_member;

use crate::advice::{Advisor, Topic, UnknownIdentity, finding_failure};
use crate::deployment::{named_endpoints, owner, related_etcd};
use crate::doctor::{check_fragmentation, check_key_pair, check_stray_manifests};
use crate::health::{
    Finding, FindingKind, ObservedCluster, ObservedMember, Severity, evaluate, observe_with,
};
use crate::health_report::{finding_highlights, finding_sign, finding_text, member_prefix};
use crate::member::{LocalMember, MemberOptions};
use crate::remedy::Action;
use crate::replace::peers::with_other_members;
use crate::runbook::default_procedure_values;
use clap::Args;
use jiff::Timestamp;
use rekindle_archive::Store;
use rekindle_client::Client;
use rekindle_config::parse_duration;
use rekindle_ops::access::cluster::connect;
use rekindle_ops::access::discovery::cached_members;
use rekindle_ops::calls::CallRunner;
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::local_etcd::manifest::stray_manifests;
use rekindle_ops::local_etcd::procedure::Procedure;
use rekindle_ops::local_etcd::{LocalEtcd, Supervisor};
use rekindle_ops::options::{ConnectOptions, ReadKeyOptions};
use rekindle_ops::preflight::{UnusableFiles, find_unusable_files};
use rekindle_ops::report::{Field, Report, Tone};
use rekindle_os::text::escape_controls;
use rekindle_protocol::exit::Code;
use rekindle_protocol::health::Finding as ReportedFinding;
use serde::Serialize;
use std::time::Duration;

/// Findings after which one member or the whole cluster may have to be recovered.
const RECOVERY_FINDINGS: [FindingKind; 10] = [
    FindingKind::Connection,
    FindingKind::Corrupt,
    FindingKind::Damaged,
    FindingKind::FilesGone,
    FindingKind::KnowsMore,
    FindingKind::NoData,
    FindingKind::NoQuorum,
    FindingKind::OtherCluster,
    FindingKind::Removed,
    FindingKind::Unreached,
];

/// The options of [`diagnose`].
#[derive(Clone, Debug, Args)]
pub struct DoctorOptions {
    /// Timeout for the responses of all members
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, default_value = "4s")]
    pub timeout: Duration,
    /// This host's member.
    #[command(flatten)]
    pub member: MemberOptions,
    /// Keys for an encrypted backup.
    #[command(flatten)]
    pub keys: ReadKeyOptions,
    /// How to reach the cluster.
    #[command(flatten)]
    pub connect: ConnectOptions,
    /// File and revision of the agent's last snapshot. It reveals lost data if there is no archive.
    #[arg(skip)]
    pub last_snapshot: Option<(String, i64)>,
}

/// Returns when the archive in a store was last verified for the named cluster. The caller supplies
/// it, because the job records belong to the agent.
pub type LastVerified<'a> = &'a dyn Fn(&Store, &str) -> Option<Timestamp>;

/// The result of [`diagnose`].
#[derive(Debug)]
pub struct Diagnosis {
    /// The problems, most severe first.
    findings: Vec<ReportedFinding>,
    /// This host's etcd, if it belongs to the cluster.
    etcd: Option<LocalEtcd>,
    /// What was not checked, and why.
    notes: Vec<String>,
    /// The recovery procedure of the distribution that owns etcd, or where to find it.
    procedure: Option<String>,
}

/// What the checks have found, before the remedies are completed.
#[derive(Debug, Default)]
struct Examination {
    findings: Vec<Finding>,
    /// This host's etcd, if it belongs to the cluster.
    etcd: Option<LocalEtcd>,
    /// This host's member, if its settings were found.
    local: Option<LocalMember>,
    /// The flags that describe this host's member, completed from its data if necessary.
    member: MemberOptions,
    /// The values of `local` and `member` that could not be found.
    unknown: UnknownIdentity,
    /// What was not checked, and why.
    notes: Vec<String>,
}

/// Looks for problems with the cluster, this host's member, its certificates and the backups.
///
/// # Errors
/// The etcd that a flag selects cannot be read, or the user interrupts.
pub fn diagnose(
    context: &Context,
    options: &DoctorOptions,
    last_verified: LastVerified<'_>,
) -> Result<Diagnosis, Failure> {
    let calls = context.calls()?;
    let now = Timestamp::now();
    let client = connect(context, &options.connect).map(|connection| connection.client);
    let (mut examination, mut observed) = examine(context, &calls, options, client.as_ref(), now)?;
    // The advice for lost data depends on the other members, but the only known endpoint may be
    // that of this host's member.
    if let (Ok(client), Some(local)) = (client, &examination.local)
        && observed.is_unreachable()
        && examination.findings.iter().any(is_data_loss)
    {
        let search = async { Ok::<_, Failure>(with_other_members(context, local, client).await) };
        if let Ok(client) = calls.wait(search)? {
            (examination, observed) = examine(context, &calls, options, Ok(&client), now)?;
        }
    }
    let findings = &mut examination.findings;
    findings.extend(backups::check_backups(context, &observed, now, &options.keys, last_verified));
    if let Some(((file, saved), revision)) = options.last_snapshot.as_ref().zip(observed.revision())
    {
        findings.extend(crate::doctor::check_snapshot(file, *saved, revision));
    }
    if options.last_snapshot.is_none() {
        findings.extend(crate::doctor::check_without_snapshot(context.cluster()));
    }
    // Corrupt data is the cause of the other findings.
    findings.sort_by_key(|finding| (finding.severity, finding.kind != FindingKind::Damaged));
    examination.check_agent_files(context);
    Ok(examination.advise(context, options, &observed))
}

/// Checks the cluster and this host.
fn examine(
    context: &Context,
    calls: &CallRunner,
    options: &DoctorOptions,
    client: Result<&Client, &Failure>,
    now: Timestamp,
) -> Result<(Examination, ObservedCluster), Failure> {
    let (observed, mut findings) = match client {
        Ok(client) => {
            let cached = cached_members(context);
            let observation = observe_with(client, &cached, options.timeout, None);
            let mut observed = calls.wait(async { Ok::<_, Failure>(observation.await) })?;
            observed.add_local_quota(context, &options.connect);
            let findings = evaluate(&observed).findings;
            (observed, findings)
        }
        Err(failure) => {
            (ObservedCluster::default(), vec![connection_finding(failure.message.clone())])
        }
    };
    for member in &observed.members {
        findings.extend(
            member.status().and_then(|status| check_fragmentation(&member.label(), status)),
        );
    }
    let mut examination =
        Examination { findings, member: options.member.clone(), ..Examination::default() };
    examination.check_this_host(context, options, &observed, now)?;
    Ok((examination, observed))
}

fn is_data_loss(finding: &Finding) -> bool {
    matches!(finding.kind, FindingKind::Damaged | FindingKind::NoData)
}

fn connection_finding(what: String) -> Finding {
    let remedy = "check --endpoints, --cacert, --cert and --key";
    Finding::new(FindingKind::Connection, what, remedy)
}

fn not_checked_note(failure: &Failure) -> String {
    let remedy = failure.remedy.as_ref().map(|remedy| format!("\n   what to do: {remedy}"));
    let (why, remedy) = (escape_controls(&failure.message), remedy.unwrap_or_default());
    format!("this host's member was not checked: {why}{remedy}")
}

impl Examination {
    /// Finds this host's etcd, and checks its manifest, data, flags, disk and certificates.
    fn check_this_host(
        &mut self,
        context: &Context,
        options: &DoctorOptions,
        observed: &ObservedCluster,
        now: Timestamp,
    ) -> Result<(), Failure> {
        let DoctorOptions { member, connect, .. } = options;
        let is_described = member.data_dir.is_some()
            || context.cluster().is_some_and(|cluster| cluster.member.is_some());
        let peer_urls = observed.members.iter().flat_map(|member| &member.peer_urls);
        match related_etcd(context, connect, member.unit.as_deref(), peer_urls) {
            Ok(etcd) => self.etcd = etcd,
            Err(failure) if connect.from_manifest.is_some() || connect.local_etcd.is_some() => {
                return Err(failure);
            }
            Err(_) if is_described => {}
            Err(failure) => {
                self.notes.push(not_checked_note(&failure));
                return Ok(());
            }
        }
        let etcd =
            self.etcd.as_ref().filter(|etcd| !matches!(etcd.supervisor, Supervisor::External));
        if etcd.is_none() && !is_described {
            let why = match (&self.etcd, named_endpoints(context, connect)) {
                (Some(_), _) => "etcd runs on other hosts",
                (None, Some(_)) => "no member of this cluster was found on this host",
                (None, None) => "no etcd member was found on this host",
            };
            self.notes.push(format!(
                "{why}, so no member's data, flags and disk were checked. To check them, run \
                 `rekindle doctor` on a member's host, with --local-etcd if necessary."
            ));
            return Ok(());
        }
        if let Some(Supervisor::StaticPod { manifest }) = etcd.map(|etcd| &etcd.supervisor) {
            self.findings.extend(check_stray_manifests(&stray_manifests(manifest)));
        }
        let mut local = member.resolve_paths(context, connect);
        if local.is_err()
            && let Some((identified, unknown)) = stopped_member::identify(member, observed)
        {
            local = identified.resolve_paths(context, connect);
            self.member = identified;
            self.unknown = unknown;
        }
        // Flags may describe another member on this host than the one that the search found.
        let etcd = match &local {
            Ok(local) => {
                local.etcd.as_ref().or(etcd.filter(|etcd| etcd.flag("name") == Some(&local.name)))
            }
            Err(_) => etcd,
        };
        for pair in local_member::key_pairs(etcd, local.as_ref().ok()) {
            self.findings.extend(check_key_pair(&pair, now));
        }
        let checked = local.as_ref().map_err(Failure::clone);
        match checked.and_then(|local| local_member::check_host(local, observed, etcd)) {
            Ok(findings) => self.findings.extend(findings),
            Err(failure) => self.notes.push(not_checked_note(&failure)),
        }
        self.local = local.ok();
        Ok(())
    }

    /// Completes the remedies. If a distribution owns etcd, puts its procedure in place of
    /// Rekindle's recovery commands.
    fn advise(
        self,
        context: &Context,
        options: &DoctorOptions,
        observed: &ObservedCluster,
    ) -> Diagnosis {
        let advisor = Advisor {
            context,
            connect: &options.connect,
            observed,
            etcd: self.etcd.as_ref(),
            local: self.local.as_ref(),
            member: &self.member,
            unknown: self.unknown,
            keys: &options.keys,
        };
        let procedure = owner(context, &options.connect, self.etcd.as_ref());
        Diagnosis {
            findings: advisor.report(&self.findings, procedure.is_some()),
            procedure: procedure.map(|procedure| self.procedure_text(&advisor, procedure)),
            etcd: self.etcd,
            notes: self.notes,
        }
    }

    /// Adds a finding if the agent's user cannot use its files.
    fn check_agent_files(&mut self, context: &Context) {
        let Some((config, path)) = context.config() else { return };
        match find_unusable_files(config, path) {
            Ok(None) => {}
            Ok(Some(UnusableFiles { message, remedy })) => {
                let finding = Finding::new(FindingKind::AgentFiles, message, remedy);
                let at = self.findings.partition_point(|other| other.severity == Severity::Urgent);
                self.findings.insert(at, finding);
            }
            Err(failure) => self.notes.push(failure.message),
        }
    }

    fn procedure_text(&self, advisor: &Advisor<'_>, procedure: &Procedure) -> String {
        let Advisor { context, observed, etcd, .. } = *advisor;
        let name = procedure.name;
        let runbook = advisor.command(Action::Runbook, Topic::default());
        let mut text =
            format!("{name} manages this etcd. `{runbook}` prints its recovery procedure.\n");
        if self.findings.iter().any(|finding| RECOVERY_FINDINGS.contains(&finding.kind)) {
            let status = observed.members.iter().find_map(|member| member.status());
            let values =
                default_procedure_values(context, etcd, status.map(|status| &*status.version));
            text += "\nIf one member is lost, and the others have a quorum:\n\n";
            text += &procedure.replace_steps(&values);
            if !observed.members.iter().any(ObservedMember::is_serving) {
                text += "If the quorum cannot be regained, restore a backup. POINT is `latest`, a \
                     revision or a time:\n\n";
                text += &procedure.restore_steps(&values);
            }
        }
        text
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct DiagnosisJson<'a> {
    urgent: usize,
    findings: &'a [ReportedFinding],
    local_etcd: Option<String>,
    notes: &'a [String],
    procedure: Option<&'a str>,
}

impl Report for Diagnosis {
    const FIELDS: &'static [Field] = &[("urgent", "Urgent"), ("findings", "Findings")];

    fn json(&self) -> impl Serialize {
        DiagnosisJson {
            urgent: self.urgent_count(),
            findings: &self.findings,
            local_etcd: self.etcd.as_ref().map(LocalEtcd::summary),
            notes: &self.notes,
            procedure: self.procedure.as_deref(),
        }
    }

    fn text(&self) -> String {
        let mut text = String::new();
        if let Some(etcd) = &self.etcd {
            text += &format!("{}\n\n", etcd.summary().trim_end());
        }
        for finding in &self.findings {
            let ReportedFinding { name, remedy, .. } = finding;
            let sign = finding_sign(finding);
            let member = member_prefix(finding);
            let what = finding_text(finding);
            text += &format!("{sign} {name}: {member}{what}\n   what to do: {remedy}\n");
        }
        text.extend(self.notes.iter().map(|note| format!("note: {note}\n")));
        if self.findings.is_empty() {
            text += "No problems were found from this host.\n";
        }
        text.extend(self.procedure.as_deref());
        text
    }

    fn simple(&self) -> String {
        format!("{}, {}", self.urgent_count(), self.findings.len())
    }

    fn highlights(&self) -> Vec<(String, Tone)> {
        let mut highlights = finding_highlights();
        highlights.push(("No problems".to_owned(), Tone::Good));
        highlights
    }
}

impl Diagnosis {
    fn urgent_count(&self) -> usize {
        self.findings.iter().filter(|finding| finding.severity == Severity::Urgent).count()
    }

    /// Maps the findings to the command's exit code.
    ///
    /// # Errors
    /// The first critical finding, if there is one.
    pub fn exit_status(&self) -> Result<(), Failure> {
        match self.findings.first().filter(|worst| worst.severity == Severity::Urgent) {
            Some(worst) => Err(finding_failure(Code::Degraded, worst.what.clone(), worst)),
            None => Ok(()),
        }
    }
}
