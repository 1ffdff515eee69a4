//! The overview of all clusters, and the merged metrics of all agents. This module does no I/O.

use crate::desired::{Desired, Verdict};
use crate::heard::Heard;
use crate::orders::told;
use crate::resources::{ConfigurationStatus, EtcdBackupConfiguration};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt;
use rekindle_agent::alarms::{Alarm, Name, Severity};
use rekindle_agent::overview::{ClusterView, Newest, Standing, worst_first};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Grace period for a new agent to pull its image and create its archives.
const BEGINS_FOR: SignedDuration = SignedDuration::from_mins(5);

/// Status of all clusters that the operator manages.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Fleet {
    /// One view per cluster, worst status first.
    pub clusters: Vec<ClusterView>,
    /// The agent that serves the details of each cluster, by cluster name.
    pub agents: BTreeMap<String, String>,
}

impl Fleet {
    /// Builds the overview. If several agents report on a cluster, the worst status is shown.
    #[must_use]
    pub fn new(
        configurations: &[Arc<EtcdBackupConfiguration>],
        wanted: &Desired,
        heard: &Heard,
        now: Timestamp,
    ) -> Self {
        let mut fleet = Self::default();
        for configuration in configurations {
            let name = configuration.name_any();
            let Some(verdict) = wanted.verdicts.get(&name) else { continue };
            let (view, agent) = view(configuration, verdict, heard, now);
            fleet.clusters.push(view);
            fleet.agents.extend(agent.map(|agent| (name, agent)));
        }
        worst_first(&mut fleet.clusters);
        fleet
    }
}

fn view(
    configuration: &EtcdBackupConfiguration,
    verdict: &Verdict,
    heard: &Heard,
    now: Timestamp,
) -> (ClusterView, Option<String>) {
    let name = configuration.name_any();
    let since = since(configuration);
    let group = verdict.agents.as_ref();
    let of_group = || heard.iter().filter(|(_, agent)| Some(&agent.group) == group);
    let views = of_group().filter_map(|(node, agent)| {
        Some((agent.clusters.get(&name)?.view.clone(), Some(node.clone()), agent.silent.is_some()))
    });
    // Prefer a reachable agent, because an unreachable agent's view is stale.
    let worst = views.min_by_key(|(view, _, is_silent)| (*is_silent, view.standing));
    let worst = worst.map(|(view, agent, _)| (view, agent));
    let (mut view, agent) = worst.unwrap_or_else(|| {
        let mut view = unheard(&name, configuration.status.as_ref());
        if verdict.faults.is_empty() && now.duration_since(since) > BEGINS_FOR {
            raise(&mut view, "NotGuarded", "no agent is backing up this cluster".to_owned(), since);
        }
        (view, None)
    });
    for (node, agent) in of_group() {
        if let Some(why) = &agent.silent {
            let what = format!("cannot reach the agent on {node}: {why}");
            raise(&mut view, "NotGuarded", what, since);
        }
    }
    if !verdict.faults.is_empty() {
        raise(&mut view, "ConfigurationBad", told(&verdict.faults), since);
    }
    (view, agent)
}

/// Returns the last transition of the `Ready` condition, or else the configuration's creation time.
fn since(configuration: &EtcdBackupConfiguration) -> Timestamp {
    let conditions = configuration.status.iter().flat_map(|status| &status.conditions);
    let ready = conditions.filter(|it| it.type_ == "Ready").map(|it| it.last_transition_time);
    let made = configuration.metadata.creation_timestamp.as_ref().map(|time| time.0);
    ready.chain(made).next().unwrap_or(Timestamp::UNIX_EPOCH)
}

/// Builds the view of a cluster on which no agent reports.
fn unheard(name: &str, status: Option<&ConfigurationStatus>) -> ClusterView {
    let newest = status.and_then(|it| it.restore_points.as_ref()?.newest);
    ClusterView {
        name: name.to_owned(),
        verdict: "No agent has reported on this cluster yet.".to_owned(),
        newest: newest.map(|at| Newest { at, revision: None, place: String::new() }),
        ..ClusterView::default()
    }
}

/// Adds a critical alert to `view` and lowers its status accordingly.
fn raise(view: &mut ClusterView, name: Name, summary: String, since: Timestamp) {
    let severity = Severity::Critical;
    let remedy =
        format!("run `kubectl describe ebc {}` in the operator's namespace for details", view.name);
    let (cluster, subject, muted) = (view.name.clone(), String::new(), false);
    view.alarms
        .insert(0, Alarm { name, severity, cluster, subject, summary, remedy, since, muted });
    let worst = if view.newest.is_some() { Standing::Urgent } else { Standing::Lost };
    view.standing = view.standing.min(worst);
}

/// Merges the agents' metrics pages into one. Each sample gets an `instance` label with its agent's
/// name, as in a direct scrape, so Prometheus needs `honorLabels`.
#[must_use]
pub fn metrics(pages: &[(String, String)]) -> String {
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
    use crate::heard::{Agent, Cluster};
    use crate::orders::Fault;

    fn at(minute: i64) -> Timestamp {
        Timestamp::from_second(minute * 60).unwrap()
    }

    fn a_configuration(name: &str) -> Arc<EtcdBackupConfiguration> {
        let mut made =
            EtcdBackupConfiguration::new(name, crate::resources::ConfigurationSpec::default());
        made.metadata.creation_timestamp =
            Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(at(0)));
        Arc::new(made)
    }

    fn an_agent(clusters: &[(&str, Standing)]) -> Agent {
        let cluster = |(name, standing): &(&str, Standing)| {
            let newest = Some(Newest { at: at(0), revision: Some(7), place: "/a".to_owned() });
            let view = ClusterView {
                name: (*name).to_owned(),
                standing: *standing,
                newest,
                ..ClusterView::default()
            };
            ((*name).to_owned(), Cluster { view, ..Cluster::default() })
        };
        let clusters = clusters.iter().map(cluster).collect();
        Agent { group: "g".to_owned(), silent: None, clusters }
    }

    fn shown(minute: i64, change: impl FnOnce(&mut Heard, &mut Desired)) -> Vec<String> {
        let names = ["one", "two", "new"];
        let configurations = names.map(a_configuration);
        let guarded = || Verdict { agents: Some("g".to_owned()), ..Verdict::default() };
        let verdicts = names.map(|name| (name.to_owned(), guarded())).into();
        let mut wanted = Desired { objects: Vec::new(), verdicts };
        let mut heard = Heard::from([
            ("a".to_owned(), an_agent(&[("one", Standing::Well), ("two", Standing::Well)])),
            ("b".to_owned(), an_agent(&[("one", Standing::Warned)])),
        ]);
        change(&mut heard, &mut wanted);
        let fleet = Fleet::new(&configurations, &wanted, &heard, at(minute));
        let line = |view: &ClusterView| {
            let agent = fleet.agents.get(&view.name).map_or("none", |it| it);
            let why = view.alarms.first().map_or("", |alarm| &alarm.summary);
            format!("{} {:?} {agent} {why}", view.name, view.standing).trim_end().to_owned()
        };
        fleet.clusters.iter().map(line).collect()
    }

    #[test]
    fn the_worst_of_all_clusters_is_first_and_told_by_who_is_worst_off() {
        assert_eq!(shown(1, |_, _| ()), ["one Warned b", "new Begins none", "two Well a"]);
        assert_eq!(
            shown(6, |_, _| ()),
            ["new Lost none no agent is backing up this cluster", "one Warned b", "two Well a"]
        );
    }

    #[test]
    fn who_does_not_answer_and_who_is_refused_is_told() {
        let silent = |heard: &mut Heard, wanted: &mut Desired| {
            heard.get_mut("a").unwrap().silent = Some("refused".to_owned());
            let fault = Fault { field: "schedule".to_owned(), what: "none".to_owned() };
            wanted.verdicts.get_mut("new").unwrap().faults = vec![fault];
        };
        assert_eq!(
            shown(1, silent),
            [
                "new Lost none spec.schedule: none",
                "one Urgent b cannot reach the agent on a: refused",
                "two Urgent a cannot reach the agent on a: refused",
            ]
        );
    }

    #[test]
    fn metrics_of_many_are_one_page() {
        let page = |value: i32| {
            format!(
                "# HELP up A.\n# TYPE up gauge\nup {value}\n# HELP b B.\n# TYPE b gauge\nb{{c=\"d e\"}} {value}\n"
            )
        };
        let found = metrics(&[("n1".to_owned(), page(1)), ("n2".to_owned(), page(2))]);
        let want = "# HELP b B.\n# TYPE b gauge\nb{instance=\"n1\",c=\"d e\"} 1\nb{instance=\"n2\",c=\"d e\"} 2\n\
                    # HELP up A.\n# TYPE up gauge\nup{instance=\"n1\"} 1\nup{instance=\"n2\"} 2\n";
        assert_eq!(found, want);
        assert_eq!(metrics(&[]), "");
    }
}
