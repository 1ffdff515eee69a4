# Each test checks the complete set of firing alerts, so unexpected alerts fail it too. Series have one value per
# minute, starting at time 0.
rule_files: [rekindle.rules.yaml]
evaluation_interval: 1m
tests:
# Hourly base backups and daily drills. Agent b is on standby, so its lag is ignored.
- name: everything is healthy
  input_series:
  - {series: 'up{job="rekindle",instance="a"}', values: '1x3000'}
  - {series: 'up{job="rekindle",instance="b"}', values: '1x3000'}
  - {series: 'rekindle_agent_start_time_seconds{job="rekindle",instance="a"}', values: '0x3000'}
  - {series: 'rekindle_config_good{job="rekindle",instance="a"}', values: '1x3000'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="a",cluster="p"}', values: '0x3000'}
  - {series: 'rekindle_capture_running{job="rekindle",instance="a",cluster="p"}', values: '1x3000'}
  - {series: 'rekindle_heard_time_seconds{job="rekindle",instance="a",cluster="p"}', values: '0+60x3000'}
  - {series: 'rekindle_archive_standing_by{job="rekindle",instance="a",cluster="p",archive="/a"}', values: '0x3000'}
  - {series: 'rekindle_archive_lag_seconds{job="rekindle",instance="a",cluster="p",archive="/a"}', values: '5x3000'}
  - {series: 'rekindle_archive_gap_revisions_total{job="rekindle",instance="a",cluster="p",archive="/a"}', values: '0x3000'}
  - {series: 'rekindle_base_time_seconds{job="rekindle",instance="a",cluster="p",archive="/a"}', values: '0+60x3000'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="base",instance="a",cluster="p"}', values: '3600x3000'}
  - {series: 'rekindle_job_success_time_seconds{job="rekindle",job_name="base",instance="a",cluster="p"}', values: '0+60x3000'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="drill-main",instance="a",cluster="p"}', values: '86400x3000'}
  - {series: 'rekindle_job_success_time_seconds{job="rekindle",job_name="drill-main",instance="a",cluster="p"}', values: '0x1439 86400x1500'}
  - {series: 'rekindle_agent_start_time_seconds{job="rekindle",instance="b"}', values: '0x3000'}
  - {series: 'rekindle_config_good{job="rekindle",instance="b"}', values: '1x3000'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="b",cluster="p"}', values: '0x3000'}
  - {series: 'rekindle_capture_running{job="rekindle",instance="b",cluster="p"}', values: '1x3000'}
  - {series: 'rekindle_heard_time_seconds{job="rekindle",instance="b",cluster="p"}', values: '0+60x3000'}
  - {series: 'rekindle_archive_standing_by{job="rekindle",instance="b",cluster="p",archive="/a"}', values: '1x3000'}
  - {series: 'rekindle_archive_lag_seconds{job="rekindle",instance="b",cluster="p",archive="/a"}', values: '900x3000'}
  - {series: 'rekindle_archive_gap_revisions_total{job="rekindle",instance="b",cluster="p",archive="/a"}', values: '0x3000'}
  - {series: 'rekindle_base_time_seconds{job="rekindle",instance="b",cluster="p",archive="/a"}', values: '0x3000'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="base",instance="b",cluster="p"}', values: '3600x3000'}
  - {series: 'rekindle_job_success_time_seconds{job="rekindle",job_name="base",instance="b",cluster="p"}', values: '0+60x3000'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="drill-main",instance="b",cluster="p"}', values: '86400x3000'}
  - {series: 'rekindle_job_success_time_seconds{job="rekindle",job_name="drill-main",instance="b",cluster="p"}', values: '0x1439 86400x1500'}
  promql_expr_test:
  - expr: &firing count by (alertname, cluster, severity) (ALERTS{alertstate="firing"})
    eval_time: 10m
  - {expr: *firing, eval_time: 5h}
  - {expr: *firing, eval_time: 47h}

- name: only lasting delivery failures fire
  input_series:
  - {series: 'up{job="rekindle",instance="a"}', values: '1x60'}
  - {series: 'rekindle_notification_failures_total{job="rekindle",instance="a",receiver="chat"}', values: '0x2 1x57'}
  - {series: 'rekindle_notification_failures_total{job="rekindle",instance="a",receiver="on-call"}', values: '0x20 2+2x19 40x20'}
  promql_expr_test:
  - {expr: *firing, eval_time: 14m}
  - expr: *firing
    eval_time: 35m
    exp_samples:
    - {labels: '{alertname="RekindleNotificationsFailing", severity="critical"}', value: 1}
  - {expr: *firing, eval_time: 50m}

# If two agents raise the same alert, only one Prometheus alert fires.
- name: agent alerts are forwarded
  input_series:
  - {series: 'up{job="rekindle",instance="a"}', values: '1x3000'}
  - {series: 'up{job="rekindle",instance="b"}', values: '1x3000'}
  - {series: 'rekindle_alarm{job="rekindle",instance="a",name="MembersDiffer",severity="critical",cluster="p",subject=""}', values: '_x10 1x60'}
  - {series: 'rekindle_alarm{job="rekindle",instance="a",name="ArchiveBehind",severity="critical",cluster="p",subject="/a"}', values: '_x10 1x60'}
  - {series: 'rekindle_alarm{job="rekindle",instance="b",name="ArchiveBehind",severity="critical",cluster="p",subject="/a"}', values: '_x10 1x60'}
  - {series: 'rekindle_alarm{job="rekindle",instance="a",name="BaseFailed",severity="warning",cluster="p",subject="/a"}', values: '_x10 1x60'}
  - {series: 'rekindle_alarm{job="rekindle",instance="a",name="Paused",severity="warning",cluster="p",subject=""}', values: '_x10 1x60'}
  - {series: 'rekindle_alarm{job="rekindle",instance="a",name="ConfigurationBad",severity="critical",cluster="",subject=""}', values: '_x10 1x60'}
  promql_expr_test:
  - {expr: *firing, eval_time: 10m}
  - expr: *firing
    eval_time: 11m
    exp_samples:
    - {labels: '{alertname="RekindleCritical", cluster="p", severity="critical"}', value: 2}
  - expr: *firing
    eval_time: 14m
    exp_samples:
    - {labels: '{alertname="RekindleCritical", cluster="p", severity="critical"}', value: 2}
  - expr: *firing
    eval_time: 15m
    exp_samples:
    - {labels: '{alertname="RekindleCritical", cluster="p", severity="critical"}', value: 2}
    - {labels: '{alertname="RekindleWarning", cluster="p", severity="warning"}', value: 1}
  alert_rule_test:
  - eval_time: 15m
    alertname: RekindleCritical
    exp_alerts:
    - exp_labels: {severity: critical, name: ArchiveBehind, cluster: p, subject: /a}
      exp_annotations:
        summary: ArchiveBehind on cluster p, /a (critical)
        description: >-
          Agents that report this alert: a b. The agent log describes the problem and the remedy. To see the
          job runs, run `rekindle records --config /etc/rekindle/config.yaml`.
    - exp_labels: {severity: critical, name: MembersDiffer, cluster: p}
      exp_annotations:
        summary: MembersDiffer on cluster p (critical)
        description: &raised1 >-
          Agents that report this alert: a. The agent log describes the problem and the remedy. To see the
          job runs, run `rekindle records --config /etc/rekindle/config.yaml`.
  - eval_time: 15m
    alertname: RekindleWarning
    exp_alerts:
    - exp_labels: {severity: warning, name: BaseFailed, cluster: p, subject: /a}
      exp_annotations:
        summary: BaseFailed on cluster p, /a (warning)
        description: *raised1

- name: an alert about an agent names its host
  input_series:
  - {series: 'up{job="rekindle",instance="a"}', values: '1x10'}
  - {series: 'rekindle_alarm{job="rekindle",instance="a",name="StateDiskFailing",severity="critical",cluster="",subject=""}', values: '1x10'}
  alert_rule_test:
  - eval_time: 5m
    alertname: RekindleCritical
    exp_alerts:
    - exp_labels: {severity: critical, name: StateDiskFailing}
      exp_annotations: {summary: StateDiskFailing (critical), description: *raised1}

# Cluster q has an unpaused agent that can run the job. Alerts other than job alerts are forwarded for a paused
# cluster too.
- name: job alerts of a paused cluster are not forwarded
  input_series:
  - {series: 'up{job="rekindle",instance="a"}', values: '1x3000'}
  - {series: 'up{job="rekindle",instance="b"}', values: '1x3000'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="a",cluster="p"}', values: '1x20 0x40'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="b",cluster="p"}', values: '1x20 0x40'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="a",cluster="q"}', values: '1x60'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="b",cluster="q"}', values: '0x60'}
  - {series: 'rekindle_alarm{job="rekindle",instance="a",name="JobFailed",severity="critical",cluster="p",subject="prune-main"}', values: '1x60'}
  - {series: 'rekindle_alarm{job="rekindle",instance="a",name="JobOverdue",severity="critical",cluster="p",subject="prune-main"}', values: '1x60'}
  - {series: 'rekindle_alarm{job="rekindle",instance="a",name="JobFailed",severity="warning",cluster="p",subject="verify-main"}', values: '1x60'}
  - {series: 'rekindle_alarm{job="rekindle",instance="a",name="JobFailed",severity="critical",cluster="q",subject="prune-main"}', values: '1x60'}
  - {series: 'rekindle_alarm{job="rekindle",instance="a",name="JobFailed",severity="warning",cluster="q",subject="verify-main"}', values: '1x60'}
  - {series: 'rekindle_alarm{job="rekindle",instance="a",name="MembersDiffer",severity="critical",cluster="p",subject=""}', values: '1x60'}
  - {series: 'rekindle_alarm{job="rekindle",instance="a",name="OneDestination",severity="warning",cluster="p",subject=""}', values: '1x60'}
  promql_expr_test:
  - expr: *firing
    eval_time: 20m
    exp_samples:
    - {labels: '{alertname="RekindleCritical", cluster="p", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleWarning", cluster="p", severity="warning"}', value: 1}
    - {labels: '{alertname="RekindleCritical", cluster="q", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleWarning", cluster="q", severity="warning"}', value: 1}
  - expr: *firing
    eval_time: 30m
    exp_samples:
    - {labels: '{alertname="RekindleCritical", cluster="p", severity="critical"}', value: 3}
    - {labels: '{alertname="RekindleWarning", cluster="p", severity="warning"}', value: 2}
    - {labels: '{alertname="RekindleCritical", cluster="q", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleWarning", cluster="q", severity="warning"}', value: 1}

# Only RekindleAbsent fires: no second alert for cluster p, and no RekindleAgentDown after a day.
- name: the only agent is down
  input_series:
  - {series: 'up{job="rekindle",instance="a"}', values: '1x10 0x2000'}
  - {series: 'rekindle_config_good{job="rekindle",instance="a"}', values: '1x10 stale'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="a",cluster="p"}', values: '0x10 stale'}
  promql_expr_test:
  - {expr: *firing, eval_time: 15m}
  - expr: *firing
    eval_time: 16m
    exp_samples:
    - {labels: '{alertname="RekindleAbsent", severity="critical"}', value: 1}
  - expr: *firing
    eval_time: 26h
    exp_samples:
    - {labels: '{alertname="RekindleAbsent", severity="critical"}', value: 1}

- name: no scrape target is an agent
  input_series:
  - {series: 'up{job="node",instance="a"}', values: '1x60'}
  promql_expr_test:
  - {expr: *firing, eval_time: 4m}
  - expr: *firing
    eval_time: 5m
    exp_samples:
    - {labels: '{alertname="RekindleAbsent", severity="critical"}', value: 1}

- name: a target of Prometheus Operator
  input_series:
  - {series: 'up{job="podMonitor/backup/rekindle-agent",instance="a"}', values: '1x60'}
  promql_expr_test:
  - {expr: *firing, eval_time: 60m}

# Agent b takes over.
- name: one of two agents of a cluster died
  input_series:
  - {series: 'up{job="rekindle",instance="b"}', values: '1x3000'}
  - {series: 'up{job="rekindle",instance="a"}', values: '1x10 0x60'}
  - {series: 'rekindle_config_good{job="rekindle",instance="a"}', values: '1x10 stale'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="a",cluster="p"}', values: '0x10 stale'}
  - {series: 'rekindle_archive_standing_by{job="rekindle",instance="a",cluster="p",archive="/a"}', values: '0x10 stale'}
  - {series: 'rekindle_archive_lag_seconds{job="rekindle",instance="a",cluster="p",archive="/a"}', values: '5x10 stale'}
  - {series: 'rekindle_heard_time_seconds{job="rekindle",instance="a",cluster="p"}', values: '0+60x10 stale'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="base",instance="a",cluster="p"}', values: '600x10 stale'}
  - {series: 'rekindle_job_success_time_seconds{job="rekindle",job_name="base",instance="a",cluster="p"}', values: '0+60x10 stale'}
  - {series: 'rekindle_config_good{job="rekindle",instance="b"}', values: '1x70'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="b",cluster="p"}', values: '0x70'}
  - {series: 'rekindle_archive_standing_by{job="rekindle",instance="b",cluster="p",archive="/a"}', values: '1x10 0x60'}
  - {series: 'rekindle_archive_lag_seconds{job="rekindle",instance="b",cluster="p",archive="/a"}', values: '5x70'}
  - {series: 'rekindle_heard_time_seconds{job="rekindle",instance="b",cluster="p"}', values: '0+60x70'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="base",instance="b",cluster="p"}', values: '600x70'}
  - {series: 'rekindle_job_success_time_seconds{job="rekindle",job_name="base",instance="b",cluster="p"}', values: '0+60x70'}
  promql_expr_test:
  - {expr: *firing, eval_time: 15m}
  - expr: *firing
    eval_time: 16m
    exp_samples:
    - {labels: '{alertname="RekindleAgentDown", severity="warning"}', value: 1}
  - expr: *firing
    eval_time: 60m
    exp_samples:
    - {labels: '{alertname="RekindleAgentDown", severity="warning"}', value: 1}

# The agent of cluster q does not back up p. After a day, Prometheus no longer knows agent a's clusters, only that a
# is down.
- name: the only agent of one of two clusters is down
  input_series:
  - {series: 'up{job="rekindle",instance="b"}', values: '1x3000'}
  - {series: 'up{job="rekindle",instance="a"}', values: '1x10 0x3000'}
  - {series: 'rekindle_config_good{job="rekindle",instance="a"}', values: '1x10 stale'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="a",cluster="p"}', values: '0x10 stale'}
  - {series: 'rekindle_config_good{job="rekindle",instance="b"}', values: '1x3000'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="b",cluster="q"}', values: '0x3000'}
  promql_expr_test:
  - {expr: *firing, eval_time: 15m}
  - expr: *firing
    eval_time: 16m
    exp_samples:
    - {labels: '{alertname="RekindleClusterUnguarded", cluster="p", severity="critical"}', value: 1}
  - expr: *firing
    eval_time: 24h
    exp_samples:
    - {labels: '{alertname="RekindleClusterUnguarded", cluster="p", severity="critical"}', value: 1}
  - expr: *firing
    eval_time: 25h
    exp_samples:
    - {labels: '{alertname="RekindleAgentDown", severity="warning"}', value: 1}

- name: the agent's target is removed from the scrape configuration
  input_series:
  - {series: 'up{job="rekindle",instance="b"}', values: '1x3000'}
  - {series: 'up{job="rekindle",instance="a"}', values: '1x10 stale'}
  - {series: 'rekindle_config_good{job="rekindle",instance="a"}', values: '1x10 stale'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="a",cluster="p"}', values: '0x10 stale'}
  - {series: 'rekindle_config_good{job="rekindle",instance="b"}', values: '1x70'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="b",cluster="q"}', values: '0x70'}
  promql_expr_test:
  - expr: *firing
    eval_time: 60m
    exp_samples:
    - {labels: '{alertname="RekindleClusterUnguarded", cluster="p", severity="critical"}', value: 1}

- name: a cluster is removed from the configuration of a running agent
  input_series:
  - {series: 'up{job="rekindle",instance="a"}', values: '1x3000'}
  - {series: 'rekindle_config_good{job="rekindle",instance="a"}', values: '1x70'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="a",cluster="p"}', values: '0x10 stale'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="a",cluster="q"}', values: '0x70'}
  promql_expr_test:
  - {expr: *firing, eval_time: 60m}

# The agent's own ConfigurationBad alert does not cause a second alert.
- name: a changed configuration is rejected
  input_series:
  - {series: 'up{job="rekindle",instance="a"}', values: '1x3000'}
  - {series: 'up{job="rekindle",instance="b"}', values: '1x3000'}
  - {series: 'rekindle_config_good{job="rekindle",instance="a"}', values: '1x9 0x60'}
  - {series: 'rekindle_config_good{job="rekindle",instance="b"}', values: '1x70'}
  - {series: 'rekindle_alarm{job="rekindle",instance="a",name="ConfigurationBad",severity="critical",cluster="",subject=""}', values: '_x10 1x60'}
  promql_expr_test:
  - {expr: *firing, eval_time: 14m}
  - expr: *firing
    eval_time: 15m
    exp_samples:
    - {labels: '{alertname="RekindleConfigurationBad", severity="critical"}', value: 1}
  alert_rule_test:
  - eval_time: 15m
    alertname: RekindleConfigurationBad
    exp_alerts:
    - exp_labels: {severity: critical, instance: a, job: rekindle}
      exp_annotations:
        summary: Rekindle agent a rejected a changed configuration
        description: >-
          The agent still uses its previous configuration, and would fail to restart. On its host, run `rekindle agent
          --check` and read the agent log.

# Cluster p is paused by one of its agents, which restarts during the pause. Cluster q is paused for less than a day.
- name: a long pause
  input_series:
  - {series: 'up{job="rekindle",instance="a"}', values: '1x3000'}
  - {series: 'up{job="rekindle",instance="b"}', values: '1x3000'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="a",cluster="p"}', values: '1x600 _x9 1x2000'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="b",cluster="p"}', values: '0x3000'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="a",cluster="q"}', values: '1x1300 0x2000'}
  - {series: 'rekindle_alarm{job="rekindle",instance="a",name="Paused",severity="warning",cluster="p",subject=""}', values: '1x3000'}
  - {series: 'rekindle_alarm{job="rekindle",instance="a",name="Paused",severity="warning",cluster="q",subject=""}', values: '1x1300 stale'}
  promql_expr_test:
  - {expr: *firing, eval_time: 23h}
  - {expr: *firing, eval_time: 1439m}
  - expr: *firing
    eval_time: 25h
    exp_samples:
    - {labels: '{alertname="RekindlePaused", cluster="p", severity="warning"}', value: 1}

# p: stops responding to agent a after 10 minutes, and to b after 20. q: never responds. r: its agent raises
# NotFollowed.
- name: a cluster does not respond
  input_series:
  - {series: 'up{job="rekindle",instance="a"}', values: '1x3000'}
  - {series: 'up{job="rekindle",instance="b"}', values: '1x3000'}
  - {series: 'rekindle_heard_time_seconds{job="rekindle",instance="a",cluster="p"}', values: '0+60x10 600x60'}
  - {series: 'rekindle_heard_time_seconds{job="rekindle",instance="b",cluster="p"}', values: '0+60x20 1200x50'}
  - {series: 'rekindle_capture_running{job="rekindle",instance="a",cluster="p"}', values: '1x70'}
  - {series: 'rekindle_capture_running{job="rekindle",instance="b",cluster="p"}', values: '1x70'}
  - {series: 'rekindle_capture_running{job="rekindle",instance="a",cluster="q"}', values: '1x70'}
  - {series: 'rekindle_heard_time_seconds{job="rekindle",instance="a",cluster="r"}', values: '0x70'}
  - {series: 'rekindle_alarm{job="rekindle",instance="a",name="NotFollowed",severity="critical",cluster="r",subject=""}', values: '_ 1x70'}
  promql_expr_test:
  - expr: *firing
    eval_time: 7m
    exp_samples:
    - {labels: '{alertname="RekindleCritical", cluster="r", severity="critical"}', value: 1}
  - expr: *firing
    eval_time: 8m
    exp_samples:
    - {labels: '{alertname="RekindleClusterSilent", cluster="q", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleCritical", cluster="r", severity="critical"}', value: 1}
  - expr: *firing
    eval_time: 27m
    exp_samples:
    - {labels: '{alertname="RekindleClusterSilent", cluster="q", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleCritical", cluster="r", severity="critical"}', value: 1}
  - expr: *firing
    eval_time: 28m
    exp_samples:
    - {labels: '{alertname="RekindleClusterSilent", cluster="p", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleClusterSilent", cluster="q", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleCritical", cluster="r", severity="critical"}', value: 1}

# The agent's ArchiveBehind alert replaces RekindleArchiveLag, for that archive only.
- name: an archive falls behind
  input_series:
  - {series: 'up{job="rekindle",instance="a"}', values: '1x3000'}
  - {series: 'rekindle_archive_lag_seconds{job="rekindle",instance="a",cluster="p",archive="/a"}', values: '5x10 60+60x60'}
  - {series: 'rekindle_archive_standing_by{job="rekindle",instance="a",cluster="p",archive="/a"}', values: '0x70'}
  - {series: 'rekindle_archive_lag_seconds{job="rekindle",instance="a",cluster="p",archive="/b"}', values: '5x10 200x60'}
  - {series: 'rekindle_archive_standing_by{job="rekindle",instance="a",cluster="p",archive="/b"}', values: '0x70'}
  - {series: 'rekindle_alarm{job="rekindle",instance="a",name="ArchiveBehind",severity="critical",cluster="p",subject="/a"}', values: '_x17 1x60'}
  promql_expr_test:
  - {expr: *firing, eval_time: 12m}
  - expr: *firing
    eval_time: 13m
    exp_samples:
    - {labels: '{alertname="RekindleArchiveLag", cluster="p", severity="warning"}', value: 1}
  - expr: *firing
    eval_time: 15m
    exp_samples:
    - {labels: '{alertname="RekindleArchiveLag", cluster="p", severity="warning"}', value: 2}
  - expr: *firing
    eval_time: 20m
    exp_samples:
    - {labels: '{alertname="RekindleArchiveLag", cluster="p", severity="warning"}', value: 1}
    - {labels: '{alertname="RekindleCritical", cluster="p", severity="critical"}', value: 1}
  alert_rule_test:
  - eval_time: 15m
    alertname: RekindleArchiveLag
    exp_alerts:
    - exp_labels: {severity: warning, cluster: p, archive: /a}
      exp_annotations:
        summary: Archive /a is 5m 0s behind cluster p
        description: &lag >-
          Changes made in this period would be lost in a disaster. Check the agent log and the storage backend. If the
          lag persists, the agent raises ArchiveBehind.
    - exp_labels: {severity: warning, cluster: p, archive: /b}
      exp_annotations: {summary: Archive /b is 3m 20s behind cluster p, description: *lag}

# p: agent a hangs and b writes. q: a hangs and b is on standby. r: both are on standby, and the writing agent is
# scraped elsewhere. s: the lag is caused by an unreachable cluster, not by the archive.
- name: the lowest lag among writing agents counts
  input_series:
  - {series: 'up{job="rekindle",instance="a"}', values: '1x3000'}
  - {series: 'up{job="rekindle",instance="b"}', values: '1x3000'}
  - {series: 'rekindle_archive_lag_seconds{job="rekindle",instance="a",cluster="p",archive="/a"}', values: '600x30'}
  - {series: 'rekindle_archive_standing_by{job="rekindle",instance="a",cluster="p",archive="/a"}', values: '0x30'}
  - {series: 'rekindle_archive_lag_seconds{job="rekindle",instance="b",cluster="p",archive="/a"}', values: '5x30'}
  - {series: 'rekindle_archive_standing_by{job="rekindle",instance="b",cluster="p",archive="/a"}', values: '0x30'}
  - {series: 'rekindle_archive_lag_seconds{job="rekindle",instance="a",cluster="q",archive="/a"}', values: '600x30'}
  - {series: 'rekindle_archive_standing_by{job="rekindle",instance="a",cluster="q",archive="/a"}', values: '0x30'}
  - {series: 'rekindle_archive_lag_seconds{job="rekindle",instance="b",cluster="q",archive="/a"}', values: '5x30'}
  - {series: 'rekindle_archive_standing_by{job="rekindle",instance="b",cluster="q",archive="/a"}', values: '1x30'}
  - {series: 'rekindle_archive_lag_seconds{job="rekindle",instance="a",cluster="r",archive="/a"}', values: '600x30'}
  - {series: 'rekindle_archive_standing_by{job="rekindle",instance="a",cluster="r",archive="/a"}', values: '1x30'}
  - {series: 'rekindle_archive_lag_seconds{job="rekindle",instance="b",cluster="r",archive="/a"}', values: '600x30'}
  - {series: 'rekindle_archive_standing_by{job="rekindle",instance="b",cluster="r",archive="/a"}', values: '1x30'}
  - {series: 'rekindle_archive_lag_seconds{job="rekindle",instance="a",cluster="s",archive="/a"}', values: '200x30'}
  - {series: 'rekindle_archive_standing_by{job="rekindle",instance="a",cluster="s",archive="/a"}', values: '0x30'}
  - {series: 'rekindle_alarm{job="rekindle",instance="a",name="NotFollowed",severity="critical",cluster="s",subject=""}', values: '1x30'}
  promql_expr_test:
  - expr: *firing
    eval_time: 20m
    exp_samples:
    - {labels: '{alertname="RekindleArchiveLag", cluster="q", severity="warning"}', value: 1}
    - {labels: '{alertname="RekindleCritical", cluster="s", severity="critical"}', value: 1}

# p: the agent confirms the gap. q: another timeline has the revisions.
- name: revisions are missing from an archive
  input_series:
  - {series: 'up{job="rekindle",instance="a"}', values: '1x30'}
  - {series: 'rekindle_alarm{job="rekindle",instance="a",name="LogGap",severity="warning",cluster="p",subject="/a"}', values: '1x30'}
  - {series: 'rekindle_archive_gap_revisions_total{job="rekindle",instance="a",cluster="q",archive="/a"}', values: '0x10 7x20'}
  promql_expr_test:
  - expr: *firing
    eval_time: 20m
    exp_samples:
    - {labels: '{alertname="RekindleGap", cluster="p", severity="warning"}', value: 1}

# p: old in /a; in /b one agent has a recent base backup that the other does not know of. q: paused. r: resumed, with
# an hour to catch up. s: the job fails entirely, which gives one alert. t: like s, and the agent raises JobOverdue.
# u: an agent with a stricter limit raises JobOverdue.
- name: the newest base backup is old
  input_series:
  - {series: 'up{job="rekindle",instance="a"}', values: '1x3000'}
  - {series: 'up{job="rekindle",instance="b"}', values: '1x3000'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="base",instance="a",cluster="p"}', values: '3600x300'}
  - {series: 'rekindle_job_success_time_seconds{job="rekindle",job_name="base",instance="a",cluster="p"}', values: '0+60x300'}
  - {series: 'rekindle_base_time_seconds{job="rekindle",instance="a",cluster="p",archive="/a"}', values: '0x300'}
  - {series: 'rekindle_base_time_seconds{job="rekindle",instance="a",cluster="p",archive="/b"}', values: '0x300'}
  - {series: 'rekindle_base_time_seconds{job="rekindle",instance="b",cluster="p",archive="/b"}', values: '0+60x300'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="base",instance="a",cluster="q"}', values: '3600x300'}
  - {series: 'rekindle_job_success_time_seconds{job="rekindle",job_name="base",instance="a",cluster="q"}', values: '0+60x300'}
  - {series: 'rekindle_base_time_seconds{job="rekindle",instance="a",cluster="q",archive="/a"}', values: '0x300'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="a",cluster="q"}', values: '1x300'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="base",instance="a",cluster="r"}', values: '3600x300'}
  - {series: 'rekindle_job_success_time_seconds{job="rekindle",job_name="base",instance="a",cluster="r"}', values: '0+60x300'}
  - {series: 'rekindle_base_time_seconds{job="rekindle",instance="a",cluster="r",archive="/a"}', values: '0x300'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="a",cluster="r"}', values: '1x110 0x200'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="base",instance="a",cluster="s"}', values: '3600x300'}
  - {series: 'rekindle_job_success_time_seconds{job="rekindle",job_name="base",instance="a",cluster="s"}', values: '0x300'}
  - {series: 'rekindle_base_time_seconds{job="rekindle",instance="a",cluster="s",archive="/a"}', values: '0x300'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="base",instance="a",cluster="t"}', values: '3600x300'}
  - {series: 'rekindle_job_success_time_seconds{job="rekindle",job_name="base",instance="a",cluster="t"}', values: '0x300'}
  - {series: 'rekindle_base_time_seconds{job="rekindle",instance="a",cluster="t",archive="/a"}', values: '0x300'}
  - {series: 'rekindle_alarm{job="rekindle",instance="a",name="JobOverdue",severity="critical",cluster="t",subject="base"}', values: '_x120 1x200'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="base",instance="a",cluster="u"}', values: '3600x300'}
  - {series: 'rekindle_job_success_time_seconds{job="rekindle",job_name="base",instance="a",cluster="u"}', values: '0+60x300'}
  - {series: 'rekindle_base_time_seconds{job="rekindle",instance="a",cluster="u",archive="/a"}', values: '0x300'}
  - {series: 'rekindle_alarm{job="rekindle",instance="a",name="JobOverdue",severity="critical",cluster="u",subject="base"}', values: '_x120 1x200'}
  promql_expr_test:
  - {expr: *firing, eval_time: 120m}
  - expr: *firing
    eval_time: 130m
    exp_samples:
    - {labels: '{alertname="RekindleJobOverdue", cluster="s", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleCritical", cluster="t", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleCritical", cluster="u", severity="critical"}', value: 1}
  - expr: *firing
    eval_time: 131m
    exp_samples:
    - {labels: '{alertname="RekindleBaseOld", cluster="p", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleJobOverdue", cluster="s", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleCritical", cluster="t", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleCritical", cluster="u", severity="critical"}', value: 1}
  - expr: *firing
    eval_time: 165m
    exp_samples:
    - {labels: '{alertname="RekindleBaseOld", cluster="p", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleJobOverdue", cluster="s", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleCritical", cluster="t", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleCritical", cluster="u", severity="critical"}', value: 1}
  - expr: *firing
    eval_time: 185m
    exp_samples:
    - {labels: '{alertname="RekindleBaseOld", cluster="p", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleBaseOld", cluster="r", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleJobOverdue", cluster="s", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleCritical", cluster="t", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleCritical", cluster="u", severity="critical"}', value: 1}
  alert_rule_test:
  - eval_time: 131m
    alertname: RekindleBaseOld
    exp_alerts:
    - exp_labels: {severity: critical, cluster: p, archive: /a}
      exp_annotations:
        summary: The newest base backup of cluster p in archive /a is 2h 11m 0s old
        description: >-
          The base backup is older than two schedule intervals, so a restore has to read a longer change log. Run
          `rekindle records --config /etc/rekindle/config.yaml --job base` and read the agent log.

# p: the last success is on agent b at minute 60, and the other job is healthy. q: paused by one agent. r: paused by
# both. s: paused until minute 110. u: the agent raises JobOverdue.
- name: a job does not succeed
  input_series:
  - {series: 'up{job="rekindle",instance="a"}', values: '1x3000'}
  - {series: 'up{job="rekindle",instance="b"}', values: '1x3000'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="drill-main",instance="a",cluster="p"}', values: '3600x400'}
  - {series: 'rekindle_job_success_time_seconds{job="rekindle",job_name="drill-main",instance="a",cluster="p"}', values: '0x400'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="drill-main",instance="b",cluster="p"}', values: '3600x400'}
  - {series: 'rekindle_job_success_time_seconds{job="rekindle",job_name="drill-main",instance="b",cluster="p"}', values: '0x59 3600x340'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="snapshot-minutely",instance="a",cluster="p"}', values: '60x400'}
  - {series: 'rekindle_job_success_time_seconds{job="rekindle",job_name="snapshot-minutely",instance="a",cluster="p"}', values: '0+60x400'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="drill-main",instance="a",cluster="q"}', values: '3600x400'}
  - {series: 'rekindle_job_success_time_seconds{job="rekindle",job_name="drill-main",instance="a",cluster="q"}', values: '0x400'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="a",cluster="q"}', values: '1x400'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="b",cluster="q"}', values: '0x400'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="drill-main",instance="a",cluster="r"}', values: '3600x400'}
  - {series: 'rekindle_job_success_time_seconds{job="rekindle",job_name="drill-main",instance="a",cluster="r"}', values: '0x400'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="a",cluster="r"}', values: '1x400'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="b",cluster="r"}', values: '1x400'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="drill-main",instance="a",cluster="s"}', values: '3600x400'}
  - {series: 'rekindle_job_success_time_seconds{job="rekindle",job_name="drill-main",instance="a",cluster="s"}', values: '0x400'}
  - {series: 'rekindle_cluster_paused{job="rekindle",instance="a",cluster="s"}', values: '1x110 0x400'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="drill-main",instance="a",cluster="u"}', values: '3600x400'}
  - {series: 'rekindle_job_success_time_seconds{job="rekindle",job_name="drill-main",instance="a",cluster="u"}', values: '0x400'}
  - {series: 'rekindle_alarm{job="rekindle",instance="a",name="JobOverdue",severity="critical",cluster="u",subject="drill-main"}', values: '_x120 1x400'}
  promql_expr_test:
  - expr: *firing
    eval_time: 125m
    exp_samples:
    - {labels: '{alertname="RekindleCritical", cluster="u", severity="critical"}', value: 1}
  - expr: *firing
    eval_time: 126m
    exp_samples:
    - {labels: '{alertname="RekindleJobOverdue", cluster="q", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleCritical", cluster="u", severity="critical"}', value: 1}
  - expr: *firing
    eval_time: 160m
    exp_samples:
    - {labels: '{alertname="RekindleJobOverdue", cluster="q", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleCritical", cluster="u", severity="critical"}', value: 1}
  - expr: *firing
    eval_time: 185m
    exp_samples:
    - {labels: '{alertname="RekindleJobOverdue", cluster="q", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleJobOverdue", cluster="s", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleCritical", cluster="u", severity="critical"}', value: 1}
  - expr: *firing
    eval_time: 186m
    exp_samples:
    - {labels: '{alertname="RekindleJobOverdue", cluster="p", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleJobOverdue", cluster="q", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleJobOverdue", cluster="s", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleCritical", cluster="u", severity="critical"}', value: 1}
  alert_rule_test:
  - eval_time: 126m
    alertname: RekindleJobOverdue
    exp_alerts:
    - exp_labels: {severity: critical, cluster: q, job_name: drill-main}
      exp_annotations:
        summary: Job drill-main of cluster q has not succeeded for 2h 6m 0s
        description: >-
          No agent has completed the job for more than two schedule intervals. Run `rekindle records --config
          /etc/rekindle/config.yaml --job drill-main` and read the agent log.

# Agent a started at minute 0, and b at minute 100.
- name: a job has never succeeded
  input_series:
  - {series: 'up{job="rekindle",instance="a"}', values: '1x3000'}
  - {series: 'up{job="rekindle",instance="b"}', values: '1x3000'}
  - {series: 'rekindle_agent_start_time_seconds{job="rekindle",instance="a"}', values: '0x400'}
  - {series: 'rekindle_agent_start_time_seconds{job="rekindle",instance="b"}', values: '6000x400'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="drill-main",instance="a",cluster="p"}', values: '3600x400'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="drill-main",instance="b",cluster="p"}', values: '3600x400'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="drill-main",instance="b",cluster="q"}', values: '3600x400'}
  promql_expr_test:
  - {expr: *firing, eval_time: 125m}
  - expr: *firing
    eval_time: 126m
    exp_samples:
    - {labels: '{alertname="RekindleJobOverdue", cluster="p", severity="critical"}', value: 1}
  - expr: *firing
    eval_time: 225m
    exp_samples:
    - {labels: '{alertname="RekindleJobOverdue", cluster="p", severity="critical"}', value: 1}
  - expr: *firing
    eval_time: 226m
    exp_samples:
    - {labels: '{alertname="RekindleJobOverdue", cluster="p", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleJobOverdue", cluster="q", severity="critical"}', value: 1}

# A job that runs every minute does not hide another one.
- name: jobs are evaluated separately
  input_series:
  - {series: 'up{job="rekindle",instance="a"}', values: '1x3000'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="snapshot-minutely",instance="a",cluster="p"}', values: '60x400'}
  - {series: 'rekindle_job_success_time_seconds{job="rekindle",job_name="snapshot-minutely",instance="a",cluster="p"}', values: '0+60x400'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="drill-main",instance="a",cluster="p"}', values: '3600x400'}
  - {series: 'rekindle_job_success_time_seconds{job="rekindle",job_name="drill-main",instance="a",cluster="p"}', values: '0x400'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="base",instance="a",cluster="q"}', values: '3600x400'}
  - {series: 'rekindle_job_success_time_seconds{job="rekindle",job_name="base",instance="a",cluster="q"}', values: '0+60x400'}
  - {series: 'rekindle_base_time_seconds{job="rekindle",instance="a",cluster="q",archive="/a"}', values: '0x400'}
  - {series: 'rekindle_job_period_seconds{job="rekindle",job_name="drill-main",instance="a",cluster="r"}', values: '3600x400'}
  - {series: 'rekindle_agent_start_time_seconds{job="rekindle",instance="a"}', values: '0x400'}
  promql_expr_test:
  - {expr: *firing, eval_time: 120m}
  - expr: *firing
    eval_time: 131m
    exp_samples:
    - {labels: '{alertname="RekindleJobOverdue", cluster="p", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleBaseOld", cluster="q", severity="critical"}', value: 1}
    - {labels: '{alertname="RekindleJobOverdue", cluster="r", severity="critical"}', value: 1}
