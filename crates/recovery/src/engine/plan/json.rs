//! A plan and its outcome for programs. The field names are a released interface.

use super::{ApiServers, Draft, Kind, Loss, Planner, Source, Step, member_source_label};
use crate::engine::survey::Survey;
use crate::member::NewerKeyCounts;
use crate::share::{IS, share_with_verb};
use rekindle_archive::position::Relation;
use serde::Serialize;

const START_CLIENTS: &str = "startClients";

/// A plan in the output of `-w json`.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct PlanReport {
    action: &'static str,
    /// The data that all members are restored from.
    source: Option<String>,
    steps: Vec<StepReport>,
    expected: ExpectedReport,
    /// The copies that have writes which the cluster will lack, or may have.
    losses: Vec<LossReport>,
    warnings: Vec<String>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct LossReport {
    copy: String,
    /// How that copy relates to the data that the cluster continues.
    relation: &'static str,
    /// The first and the last lost revision, as far as they are known.
    first_revision: Option<i64>,
    last_revision: Option<i64>,
    keys: Option<NewerKeyCounts>,
}

#[derive(Clone, Debug, Serialize)]
struct StepReport {
    step: &'static str,
    members: Vec<String>,
    description: String,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ExpectedReport {
    cluster_id: Option<String>,
    /// The members that will be available.
    members: Vec<String>,
    /// The revision that the cluster will have at least.
    revision: i64,
}

/// The cluster according to the last survey.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Outcome {
    /// In hexadecimal. `None` if no member list was obtained.
    cluster_id: Option<String>,
    revision: Option<i64>,
    members: Vec<MemberReport>,
    /// What could not be checked, and why.
    unverified: Vec<String>,
    /// `None` unless a Kubernetes cluster's etcd was restored or started.
    pub(crate) api_servers: Option<ApiServers>,
}

#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct MemberReport {
    name: String,
    id: String,
    is_voter: bool,
    is_serving: bool,
}

impl PlanReport {
    /// The steps that concern etcd, and the warnings with the losses.
    pub(crate) fn sentences(&self) -> (Vec<String>, Vec<String>) {
        let steps = self.steps.iter().filter(|step| step.step != START_CLIENTS);
        let losses = self.losses.iter().map(|loss| {
            let has = if loss.last_revision.is_some() { "has" } else { "may have" };
            format!("{} {has} writes that the cluster lacks", loss.copy)
        });
        let warnings = losses.chain(self.warnings.iter().cloned());
        (steps.map(|step| step.description.clone()).collect(), warnings.collect())
    }
}

impl Outcome {
    /// The cluster's ID. If etcd requires a login to tell it, that of the `plan`.
    pub(crate) fn cluster(&self, plan: &PlanReport) -> Option<u64> {
        u64::from_str_radix(self.cluster_id.as_ref().or(plan.expected.cluster_id.as_ref())?, 16)
            .ok()
    }

    /// The state of etcd and the API servers, for people.
    pub(crate) fn text(&self) -> String {
        let serving = self.members.iter().filter(|member| member.is_serving).count();
        let mut text = match self.members.len() {
            0 => "etcd runs on all hosts, and the cluster is available.\n".to_owned(),
            all => format!("{} available.\n", share_with_verb(serving, all, "etcd member", IS)),
        };
        text.extend(self.unverified.iter().map(|why| format!("  not verified: {why}\n")));
        text.extend(self.api_servers.iter().map(ApiServers::text));
        text
    }

    pub(crate) fn of(survey: &Survey, unverified: Vec<String>) -> Self {
        let cluster = &survey.cluster;
        let members = cluster.members.iter().map(|member| MemberReport {
            name: member.identity.label(),
            id: format!("{:x}", member.identity.id),
            is_voter: member.is_voter,
            is_serving: member.is_serving(),
        });
        let cluster_id = cluster.id.map(|id| format!("{id:x}"));
        Self {
            cluster_id,
            revision: cluster.revision,
            members: members.collect(),
            unverified,
            api_servers: None,
        }
    }
}

impl Planner<'_> {
    pub(super) fn report(&self, draft: &Draft) -> PlanReport {
        let hosts = &self.survey.hosts;
        let names = |at: &[usize]| at.iter().map(|at| hosts[*at].name.clone()).collect::<Vec<_>>();
        let all = || names(&self.survey.select(|_| true));
        let step = |step: &Step| {
            let (name, members) = match step {
                Step::Prepare => ("prepare", all()),
                Step::Fence => ("fence", all()),
                Step::Stage => ("stage", all()),
                Step::Activate(at) => ("activate", names(at)),
                Step::Release(at) => {
                    ("release", at.iter().map(|it| hosts[it.0].name.clone()).collect())
                }
                Step::StartClients(at) => (START_CLIENTS, names(at)),
                Step::RestartKubelets(at) => ("restartKubelets", names(at)),
                Step::Start(at) => ("start", names(&[*at])),
                Step::UpdatePeerUrls(at) => ("updatePeerUrls", names(&[*at])),
                Step::Remove(member) => ("remove", vec![member.label()]),
                Step::Promote(member) => ("promote", vec![member.label()]),
                Step::Replace(at) => ("replace", names(&[*at])),
                Step::SetAside => ("fence", all()),
                Step::AddLearner => ("addLearner", all()),
                Step::Join { .. } => ("join", all()),
                Step::PutBack(_) => ("release", all()),
            };
            StepReport { step: name, members, description: self.describe(step) }
        };
        let loss = |loss: &Loss| {
            let relation = match loss.comparison.relation {
                Relation::Same | Relation::Behind => return None,
                Relation::Ahead => "ahead",
                Relation::Forked { .. } => "forked",
                Relation::Unknown => "unknown",
            };
            Some(LossReport {
                copy: self.copy_name(loss.copy),
                relation,
                first_revision: loss.lost().map(|lost| lost.after + 1),
                last_revision: loss.lost().map(|lost| lost.until),
                keys: loss.lost().and_then(|lost| lost.keys.clone()),
            })
        };
        PlanReport {
            losses: draft.losses.iter().filter_map(loss).collect(),
            action: match draft.kind {
                Kind::Inspect => "inspect",
                Kind::Start => "start",
                Kind::Restore(_) => "restore",
                Kind::Resume => "resume",
                Kind::Repair => "repair",
                Kind::Replace => "replace",
                Kind::Rollback | Kind::RollbackReplace => "rollback",
            },
            source: draft.source().map(|source| match source {
                Source::Host(at) => member_source_label(&hosts[*at].name),
                Source::Backup(backup) => backup.name.to_string(),
            }),
            steps: draft.steps.iter().map(step).collect(),
            expected: ExpectedReport {
                cluster_id: draft.expected.cluster.map(|id| format!("{id:x}")),
                members: names(&draft.expected.serving),
                revision: draft.expected.revision,
            },
            warnings: (self.warnings().iter().map(|warning| warning.text().to_owned()))
                .chain(draft.source().and_then(|_| self.survey.empty_start_warning()))
                .chain(draft.source().and_then(Source::missing_key).map(str::to_owned))
                .chain(self.fixed_settings_warnings(draft))
                .collect(),
        }
    }
}
