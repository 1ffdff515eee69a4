//! Diagnoses the cluster, this host's member and the backups.

mod backups;
mod local_member;

use crate::doctor::{check_fragmentation, check_key_pair};
use crate::health::{Finding, ObservedCluster, Severity, evaluate, observe_with};
use crate::health_report::{finding_sign, highlight_findings, member_prefix};
use crate::member::MemberOptions;
use jiff::Timestamp;
use rekindle_archive::Store;
use rekindle_ops::access::cluster::connect;
use rekindle_ops::access::discovery::cached_members;
use rekindle_ops::context::Context;
use rekindle_ops::error::Failure;
use rekindle_ops::options::{ConnectOptions, ReadKeyOptions};
use rekindle_ops::report::{Output, Tone};
use rekindle_protocol::exit::Code;
use std::time::Duration;

/// The options of [`diagnose`].
#[derive(Clone, Debug)]
pub struct DoctorOptions {
    /// Timeout for the responses of all members.
    pub timeout: Duration,
    /// This host's member.
    pub member: MemberOptions,
    /// The keys that read the archives.
    pub keys: ReadKeyOptions,
    /// The connection to the cluster.
    pub connect: ConnectOptions,
}

/// Returns when the archive in a store was last verified for the named cluster. The caller supplies
/// it, because the job records belong to the agent.
pub type LastVerified<'a> = &'a dyn Fn(&Store, &str) -> Option<Timestamp>;

/// The result of [`diagnose`].
#[derive(Debug)]
pub struct Diagnosis {
    /// The problems, most severe first.
    findings: Vec<Finding>,
    has_local_member: bool,
}

/// Looks for problems with the cluster, this host's member, its certificates and the backups.
///
/// # Errors
/// The manifest or the member's data directory cannot be read, or the user interrupts.
pub fn diagnose(
    context: &Context,
    options: &DoctorOptions,
    last_verified: LastVerified<'_>,
) -> Result<Diagnosis, Failure> {
    let calls = context.calls()?;
    let now = Timestamp::now();
    let (observed, mut findings) = match connect(context, &options.connect) {
        Ok(connection) => {
            let cached = cached_members(context);
            let observation = observe_with(&connection.client, &cached, options.timeout, false);
            let observed = calls.wait(async { Ok::<_, Failure>(observation.await) })?;
            let findings = evaluate(&observed).findings;
            (observed, findings)
        }
        Err(failure) => (ObservedCluster::default(), vec![connection_finding(failure.message)]),
    };
    for member in &observed.members {
        findings.extend(
            member.status().and_then(|status| check_fragmentation(&member.label(), status)),
        );
    }
    let manifest = local_member::load_manifest(context, &options.connect)?;
    let local = options.member.resolve_paths(context, &options.connect).ok();
    if let Some(local) = &local {
        findings.extend(local_member::check_host(local, &observed, manifest.as_ref())?);
    }
    for pair in local_member::key_pairs(manifest.as_ref(), local.as_ref()) {
        findings.extend(check_key_pair(&pair, now));
    }
    let statuses = observed.members.iter().filter_map(|member| member.status());
    let revision = statuses.map(|status| status.header.revision).max();
    findings.extend(backups::check_backups(context, revision, now, &options.keys, last_verified));
    findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
    Ok(Diagnosis { findings, has_local_member: local.is_some() })
}

fn connection_finding(what: String) -> Finding {
    let remedy = "check --endpoints, --cacert, --cert and --key";
    Finding { name: "Connection", severity: Severity::Urgent, member: None, what, remedy }
}

impl Diagnosis {
    /// The findings in every output format.
    pub fn report(&self) -> Output {
        let findings = &self.findings;
        let urgent = findings.iter().filter(|finding| finding.severity == Severity::Urgent).count();
        let mut out =
            Output { simple: format!("{urgent}, {}", findings.len()), ..Output::default() };
        out.add("urgent", "Urgent", urgent);
        out.add("findings", "Findings", serde_json::to_value(findings).unwrap_or_default());
        highlight_findings(&mut out);
        out.highlight("No problems", Tone::Good);
        for finding in findings {
            let (sign, member) = (finding_sign(finding), member_prefix(finding));
            let Finding { name, what, remedy, .. } = finding;
            out.text += &format!("{sign} {name}: {member}{what}\n   what to do: {remedy}\n");
        }
        if !self.has_local_member {
            out.text += "note: no etcd member was found on this host, so its data, flags and disk were not \
                 checked. To check them, add --from-manifest, or set `member` in the configuration.\n";
        }
        if findings.is_empty() {
            out.text += "No problems were found from this host.\n";
        }
        out
    }

    /// Maps the findings to the command's exit code.
    ///
    /// # Errors
    /// The first critical finding, if there is one.
    pub fn exit_status(&self) -> Result<(), Failure> {
        match self.findings.first().filter(|worst| worst.severity == Severity::Urgent) {
            Some(worst) => {
                Err(Failure::new(Code::Degraded, worst.what.clone()).remedy(worst.remedy))
            }
            None => Ok(()),
        }
    }
}
