//! The overview of all clusters, and the merged metrics of all agents. This module does no I/O.

use crate::agent_config::join_errors;
use crate::agent_status::AgentStatuses;
use crate::desired::{DesiredState, Verdict};
use crate::resources::{ConfigurationStatus, EtcdBackupConfiguration};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use rekindle_agent::monitor::metrics;
use rekindle_agent::monitor::overview::{ClusterView, Newest, Standing, sort_by_severity};
use rekindle_agent::state::AgentState;
use rekindle_agent::state::alert::{Alarm, AlertName, Severity};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Grace period for a new agent to pull its image and create its archives.
const STARTUP_GRACE: SignedDuration = SignedDuration::from_mins(5);

/// Status of all clusters that the operator manages.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Fleet {
    /// One view per cluster, worst status first.
    pub clusters: Vec<ClusterView>,
    /// The agent that serves the details of each cluster, by cluster name.
    pub agents: BTreeMap<String, String>,
    /// The alerts that the operator raises, because no agent can. One for each name and cluster.
    pub alerts: Vec<Alarm>,
}

impl Fleet {
    /// Builds the overview. If several agents report on a cluster, the worst status is shown.
    pub(crate) fn new(
        configurations: &[Arc<EtcdBackupConfiguration>],
        wanted: &DesiredState,
        statuses: &AgentStatuses,
        now: Timestamp,
    ) -> Self {
        let mut fleet = Self::default();
        for configuration in configurations {
            let name = configuration.name_any();
            let Some(verdict) = wanted.verdicts.get(&name) else { continue };
            let (mut view, agent) = cluster_view(configuration, verdict, statuses);
            let since = ready_transition_time(configuration);
            let is_hopeless = verdict.rejection.is_some() || verdict.workload.is_none();
            let is_overdue =
                agent.is_none() && (is_hopeless || now.duration_since(since) > STARTUP_GRACE);
            for (name, summary) in problems(verdict, statuses, is_overdue) {
                fleet.alerts.push(raise_alert(&mut view, name, summary, since));
            }
            fleet.clusters.push(view);
            fleet.agents.extend(agent.map(|agent| (name, agent)));
        }
        sort_by_severity(&mut fleet.clusters);
        fleet
    }

    /// Renders the operator's own metrics. `started` is the time at which it started.
    pub(crate) fn metrics(&self, started: Timestamp) -> String {
        let mut state = AgentState::new(started);
        let invalid = self.alerts.iter().find(|alert| alert.name == AlertName::ConfigurationBad);
        state.config_error = invalid.map(|alert| (alert.since, alert.summary.clone()));
        metrics::render(&state, &self.alerts, started)
    }
}

fn cluster_view(
    configuration: &EtcdBackupConfiguration,
    verdict: &Verdict,
    statuses: &AgentStatuses,
) -> (ClusterView, Option<String>) {
    let name = configuration.name_any();
    let group = verdict.workload.as_ref();
    let of_group = || statuses.iter().filter(|(_, agent)| Some(&agent.workload) == group);
    let views = of_group().filter_map(|(node, agent)| {
        Some((
            agent.clusters.get(&name)?.view.clone(),
            Some(node.clone()),
            agent.poll_error.is_some(),
        ))
    });
    let reachable = of_group().filter(|(_, agent)| agent.poll_error.is_none());
    let reports = reachable.filter_map(|(node, agent)| Some((node, agent.clusters.get(&name)?)));
    let agent_alerts: Vec<_> =
        reports.flat_map(|(node, report)| alerts_about_agent(node, &report.view)).collect();
    // Prefer a reachable agent, because an unreachable agent's view is stale.
    let worst = views.min_by_key(|(view, _, is_silent)| (*is_silent, view.standing));
    let worst = worst.map(|(mut view, agent, is_silent)| {
        view.alarms.retain(|alarm| !alarm.is_about_agent());
        view.add_alerts(&agent_alerts);
        if is_silent {
            view.mark_unknown(view.protection.time);
        }
        (view, agent)
    });
    worst.unwrap_or_else(|| (unreported_view(&name, configuration.status.as_ref()), None))
}

/// The alerts about the agent on `node`, labelled with that node.
fn alerts_about_agent(node: &str, view: &ClusterView) -> Vec<Alarm> {
    let label = |alarm: &Alarm| Alarm {
        subject: node.to_owned(),
        summary: format!("agent on {node}: {}", alarm.summary),
        ..alarm.clone()
    };
    view.alarms.iter().filter(|alarm| alarm.is_about_agent()).map(label).collect()
}

/// The alerts that no agent can raise. `is_overdue` says that none has reported in time.
fn problems(
    verdict: &Verdict,
    statuses: &AgentStatuses,
    is_overdue: bool,
) -> Vec<(AlertName, String)> {
    let group = verdict.workload.as_ref();
    let mut agents = statuses.iter().filter(|(_, agent)| Some(&agent.workload) == group);
    let silent = agents.find_map(|(node, agent)| {
        Some(format!("cannot reach the agent on {node}: {}", agent.poll_error.as_ref()?))
    });
    let absent = is_overdue.then(|| "no agent is backing up this cluster".to_owned());
    let unguarded = silent.or(absent).map(|summary| (AlertName::NotGuarded, summary));
    let invalid = (!verdict.errors.is_empty()).then(|| join_errors(&verdict.errors));
    let invalid = invalid.or(verdict.rejection.clone());
    unguarded.into_iter().chain(invalid.map(|it| (AlertName::ConfigurationBad, it))).collect()
}

/// Returns the last transition of the `Ready` condition, or else the configuration's creation time.
fn ready_transition_time(configuration: &EtcdBackupConfiguration) -> Timestamp {
    let conditions = configuration.status.iter().flat_map(|status| &status.conditions);
    let ready = conditions.filter(|it| it.type_ == "Ready").map(|it| it.last_transition_time);
    let made = configuration.metadata.creation_timestamp.as_ref().map(|time| time.0);
    ready.chain(made).max().unwrap_or(Timestamp::UNIX_EPOCH)
}

/// Builds the view of a cluster on which no agent reports.
fn unreported_view(name: &str, status: Option<&ConfigurationStatus>) -> ClusterView {
    let newest = status.and_then(|it| it.restore_points.as_ref()?.newest);
    ClusterView {
        name: name.to_owned(),
        verdict: "No agent has reported on this cluster yet.".to_owned(),
        newest: newest.map(|at| Newest { at, revision: None, place: String::new() }),
        ..ClusterView::default()
    }
}

/// Adds a critical alert to `view` and lowers its status accordingly.
fn raise_alert(
    view: &mut ClusterView,
    name: AlertName,
    summary: String,
    since: Timestamp,
) -> Alarm {
    let severity = Severity::Critical;
    let remedy =
        format!("run `kubectl describe ebc {}` in the operator's namespace for details", view.name);
    let (cluster, subject, muted) = (view.name.clone(), String::new(), false);
    let alert =
        Alarm { name, severity, cluster, subject, summary, remedy, since, muted, cause: None };
    view.add_alerts(std::slice::from_ref(&alert));
    if view.newest.is_none() {
        view.standing = Standing::Lost;
    }
    alert
}

/// Merges the agents' metrics pages into one. Each sample gets an `instance` label with its agent's
/// name, as in a direct scrape, so Prometheus needs `honorLabels`.
pub(crate) fn merge_metrics(pages: &[(String, String)]) -> String {
    let mut families: BTreeMap<&str, (Vec<&str>, String)> = BTreeMap::new();
    for (agent, page) in pages {
        let mut family = "";
        for line in page.lines() {
            if let Some(head) = line.strip_prefix("# ") {
                family = head.split(' ').nth(1).unwrap_or_default();
                let (heads, _) = families.entry(family).or_default();
                if !heads.contains(&line) {
                    heads.push(line);
                }
            } else if let Some(at) = line.find(['{', ' ']) {
                let (name, rest) = line.split_at(at);
                let rest = match rest.strip_prefix('{') {
                    Some(labels) => format!(",{labels}"),
                    None => format!("}}{rest}"),
                };
                let (_, samples) = families.entry(family).or_default();
                *samples += &format!("{name}{{instance=\"{agent}\"{rest}\n");
            }
        }
    }
    let page = |(heads, samples): &(Vec<&str>, String)| format!("{}\n{samples}", heads.join("\n"));
    families.values().map(page).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent_config::FieldError;
    use crate::agent_status::{AgentStatus, ClusterReport};

    fn at(minute: i64) -> Timestamp {
        Timestamp::from_second(minute * 60).unwrap()
    }

    fn make_configuration(name: &str) -> Arc<EtcdBackupConfiguration> {
        let mut made =
            EtcdBackupConfiguration::new(name, crate::resources::ConfigurationSpec::default());
        made.metadata.creation_timestamp =
            Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(at(0)));
        Arc::new(made)
    }

    fn make_agent(clusters: &[(&str, Standing)]) -> AgentStatus {
        let cluster = |(name, standing): &(&str, Standing)| {
            let newest = Some(Newest { at: at(0), revision: Some(7), place: "/a".to_owned() });
            let view = ClusterView {
                name: (*name).to_owned(),
                standing: *standing,
                newest,
                ..ClusterView::default()
            };
            ((*name).to_owned(), ClusterReport { view, ..ClusterReport::default() })
        };
        let clusters = clusters.iter().map(cluster).collect();
        AgentStatus { workload: "g".to_owned(), poll_error: None, clusters }
    }

    fn overview_lines(
        minute: i64,
        change: impl FnOnce(&mut AgentStatuses, &mut DesiredState),
    ) -> Vec<String> {
        let names = ["one", "two", "new"];
        let configurations = names.map(make_configuration);
        let guarded = || Verdict { workload: Some("g".to_owned()), ..Verdict::default() };
        let verdicts = names.map(|name| (name.to_owned(), guarded())).into();
        let mut wanted = DesiredState { objects: Vec::new(), verdicts };
        let mut statuses = AgentStatuses::from([
            ("a".to_owned(), make_agent(&[("one", Standing::Well), ("two", Standing::Well)])),
            ("b".to_owned(), make_agent(&[("one", Standing::Warned)])),
        ]);
        change(&mut statuses, &mut wanted);
        let fleet = Fleet::new(&configurations, &wanted, &statuses, at(minute));
        let page = fleet.metrics(at(0));
        assert!(minute < 6 || page.contains("NotGuarded"), "{page}");
        let line = |view: &ClusterView| {
            let agent = fleet.agents.get(&view.name).map_or("none", |it| it);
            let why = view.alarms.first().map_or("", |alarm| &alarm.summary);
            format!("{} {:?} {agent} {why}", view.name, view.standing).trim_end().to_owned()
        };
        fleet.clusters.iter().map(line).collect()
    }

    #[test]
    fn sorts_worst_cluster_first_and_shows_worst_agent() {
        assert_eq!(overview_lines(1, |_, _| ()), ["new Begins none", "one Warned b", "two Well a"]);
        assert_eq!(
            overview_lines(6, |_, _| ()),
            ["new Lost none no agent is backing up this cluster", "one Warned b", "two Well a"]
        );
    }

    #[test]
    fn reports_unreachable_agents_and_rejected_configurations() {
        let silent = |statuses: &mut AgentStatuses, wanted: &mut DesiredState| {
            statuses.get_mut("a").unwrap().poll_error = Some("refused".to_owned());
            let fault = FieldError { field: "schedule".to_owned(), message: "none".to_owned() };
            wanted.verdicts.get_mut("new").unwrap().errors = vec![fault];
        };
        assert_eq!(
            overview_lines(1, silent),
            [
                "new Lost none spec.schedule: none",
                "one Urgent b cannot reach the agent on a: refused",
                "two Urgent a cannot reach the agent on a: refused",
            ]
        );
    }

    #[test]
    fn shows_the_alerts_about_every_agent_with_its_node() {
        let disk = |statuses: &mut AgentStatuses, _: &mut DesiredState| {
            let mut unused = ClusterView::default();
            let name = AlertName::StateDiskFailing;
            let alert = raise_alert(&mut unused, name, "disk full".to_owned(), at(0));
            for (node, agent) in statuses {
                let view = &mut agent.clusters.get_mut("one").unwrap().view;
                view.standing = Standing::Urgent;
                view.alarms.extend((node == "b").then(|| alert.clone()));
            }
        };
        assert_eq!(overview_lines(1, disk)[0], "one Urgent a agent on b: disk full");
    }

    #[test]
    fn merges_metrics_of_all_agents() {
        let page = |value: i32| {
            format!(
                "# HELP up A.\n# TYPE up gauge\nup {value}\n# HELP b B.\n# TYPE b gauge\nb{{c=\"d e\"}} {value}\n"
            )
        };
        let found = merge_metrics(&[("n1".to_owned(), page(1)), ("n2".to_owned(), page(2))]);
        let want = "# HELP b B.\n# TYPE b gauge\nb{instance=\"n1\",c=\"d e\"} 1\nb{instance=\"n2\",c=\"d e\"} 2\n\
                    # HELP up A.\n# TYPE up gauge\nup{instance=\"n1\"} 1\nup{instance=\"n2\"} 2\n";
        assert_eq!(found, want);
        assert_eq!(merge_metrics(&[]), "");
    }
}
