//! Checks the host files in the configured archives.

use super::Examination;
use super::checks::check_host_files;
use super::report::note;
use crate::archived::Histories;
use crate::assessment::ArchiveFacts;
use crate::health::{Finding, FindingKind, ObservedCluster, ObservedMember, defer_to};
use crate::remedy::{Action, Host};
use rekindle_config::static_pod::current_manifest_path;
use rekindle_ops::access::archive::read_configured;
use rekindle_ops::backup::host_files::{check_archive, gap_advice, local_hostname};
use rekindle_ops::runtime::context::Context;
use rekindle_ops::runtime::options::ReadKeyOptions;
use rekindle_protocol::assessment::{Answer, Question};
use rekindle_protocol::protection::CheckResult;
use std::path::PathBuf;

impl Examination {
    /// Reports a host that has lost etcd's settings, as after `kubeadm reset`, if an archive has its files.
    pub(super) fn check_reset(
        &mut self,
        context: &Context,
        histories: &Histories,
        observed: &ObservedCluster,
    ) {
        let Some(cluster) = context.cluster().filter(|it| it.names_local_etcd()) else { return };
        let is_gone = |path: &PathBuf| current_manifest_path(path).try_exists().is_ok_and(|it| !it);
        if self.etcd.is_some()
            || !cluster.manifest.as_ref().is_none_or(is_gone)
            || observed.members.iter().any(ObservedMember::has_responded)
        {
            return;
        }
        let saved = cluster.archives.iter().find_map(|archive| {
            let name = archive.host_files.as_ref()?.host.clone().unwrap_or_else(local_hostname);
            let hosts = read_configured(archive).ok()?.newest_host_files().ok()?;
            hosts.contains_key(&name).then_some((&archive.place, name, hosts.len()))
        });
        let Some((place, name, hosts)) = saved else { return };
        let members = histories.members.first().map(|(_, all)| all.len());
        let remedy = if members.unwrap_or(hosts) == 1 {
            remedy!["to restore this host's files and the cluster's data, run ", Action::Rebuild]
        } else {
            remedy![
                "if another member is left, run ",
                Action::Doctor.on(Host::OfMember),
                " on its host. If all hosts are lost, run ",
                Action::RebuildPlan
            ]
        };
        let message = format!(
            "etcd's settings are gone from this host, for example after `kubeadm reset`. Archive \
             {place} has the files of {name}"
        );
        let finding = Finding::new(FindingKind::HostReset, message, remedy).about(place);
        defer_to(&mut self.findings, &finding.kind);
        self.findings.push(finding);
    }

    /// Adds a finding for each gap, and a note for each part that could not be checked.
    pub(super) fn check_host_files(
        &mut self,
        context: &Context,
        keys: &ReadKeyOptions,
        read: &[ArchiveFacts],
    ) {
        let archives = context.cluster().into_iter().flat_map(|cluster| &cluster.archives);
        for archive in archives.filter(|archive| archive.host_files.is_some()) {
            let place = &archive.place;
            // Do not wait a second time for an archive that does not answer.
            if self.findings.iter().any(|finding| {
                finding.kind == FindingKind::ArchiveAway && finding.subject.as_ref() == Some(place)
            }) {
                continue;
            }
            let opened =
                read.iter().find(|it| it.location == *place).and_then(|it| it.opened.clone());
            let opened = opened.map_or_else(|| read_configured(archive), Ok);
            let reasons = match opened.and_then(|it| check_archive(context, &it, keys, None)) {
                Ok(check) => {
                    let advise = |gap: &_| gap_advice(context, place, gap);
                    self.findings.extend(check_host_files(&check, advise));
                    let result = match (check.gaps.is_empty(), &check.unread) {
                        (false, _) => CheckResult::Failed,
                        (true, None) => CheckResult::Passed,
                        (true, Some(_)) => CheckResult::NotChecked,
                    };
                    if let Some(protection) = &mut self.protection {
                        protection.host_files = protection.host_files.max(result);
                    }
                    check.unread.map_or(check.not_checked, |why| vec![why])
                }
                Err(failure) => {
                    let why =
                        format!("cannot check the host files in {place}: {}", failure.message);
                    self.unanswered.push((Question::Readable, Answer::unknown(why).about(place)));
                    Vec::new()
                }
            };
            let consequence = format!("the host files in {place} were not fully checked");
            self.notes.extend(reasons.iter().map(|why| note(&consequence, why)));
        }
    }
}
