# Alerting rules for Rekindle. They forward the agents' own alerts, and detect problems that a stopped agent cannot
# report. Add this file to rule_files in Prometheus, and scrape every agent with a job name that contains `rekindle`:
#
#   scrape_configs:
#   - job_name: rekindle
#     static_configs: [{targets: ['10.0.0.1:8379', '10.0.0.2:8379']}]
#
# If a target has its own `cluster` label, set honor_labels: true.
#
# A rule does not fire while an agent raises its own alert for the same problem. `cargo xtask alerts` tests these
# rules with rekindle.rules.test.yaml.
groups:
- name: rekindle
  rules:
  # If several agents back up a cluster, the latest success on any agent counts.
  - record: cluster_job:rekindle_job_period_seconds:max
    expr: |
      max by (cluster, job_name) (rekindle_job_period_seconds)

  # For a job that has never succeeded, the start time of the earliest agent is used.
  - record: cluster_job:rekindle_job_success_time_seconds:max
    expr: |
      max by (cluster, job_name) (rekindle_job_success_time_seconds)
      or
      min by (cluster, job_name) (
        0 * rekindle_job_period_seconds
        + on (instance) group_left () max by (instance) (rekindle_agent_start_time_seconds)
      )

  # A cluster is paused if all of its agents are paused. After a pause, jobs have one hour to catch up.
  - record: cluster:rekindle_cluster_paused:min
    expr: min by (cluster) (rekindle_cluster_paused)
  - record: cluster:rekindle_cluster_paused:max1h
    expr: min by (cluster) (max_over_time(rekindle_cluster_paused[1h]))

  - alert: RekindleAbsent
    expr: absent(up{job=~".*rekindle.*"} == 1)
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: No Rekindle agent is reachable
      description: >-
        No scrape target with rekindle in its job name is up, so the state of all backups is unknown. On the agents'
        hosts, run `systemctl status rekindle` and read the agent log.

  # Also fires if the target was removed from the scrape configuration.
  - alert: RekindleClusterUnguarded
    expr: |
      group by (cluster) (
        last_over_time(rekindle_cluster_paused[1d]) unless on (instance) rekindle_config_good
      )
      unless on (cluster) rekindle_cluster_paused
      and on () (up{job=~".*rekindle.*"} == 1)
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: No agent is backing up cluster {{ $labels.cluster }}
      description: >-
        All agents that backed up cluster {{ $labels.cluster }} in the last day are down or no longer scraped. On
        their hosts, run `systemctl status rekindle` and read the agent log.

  # One of several agents is down. The others take over its jobs, except backups to local paths on its host.
  - alert: RekindleAgentDown
    expr: |
      up{job=~".*rekindle.*"} == 0
      and on () (up{job=~".*rekindle.*"} == 1)
      unless on (instance) (last_over_time(rekindle_cluster_paused[1d]) unless on (cluster) rekindle_cluster_paused)
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: Rekindle agent {{ $labels.instance }} is unreachable
      description: >-
        Other agents are still running, but backups to local paths on this host have stopped. On the host, run
        `systemctl status rekindle` and read the agent log.

  # Forward the agents' own alerts, except job alerts of a paused cluster. The agent alerts Paused,
  # ConfigurationBad and LogGap are covered by RekindlePaused, RekindleConfigurationBad and RekindleGap.
  - alert: RekindleCritical
    expr: |
      count by (name, severity, cluster, subject, cause) (
        rekindle_alarm{severity="critical",name!~"Paused|ConfigurationBad"}
        unless (rekindle_alarm{name=~"Job.+"} and on (cluster) cluster:rekindle_cluster_paused:min == 1)
      )
    for: 1m
    labels: {severity: critical}
    annotations: &alarm
      summary: '{{ $labels.name }}{{ with $labels.cluster }} on cluster {{ . }}{{ end }}{{ with $labels.subject }}, {{ . }}{{ end }} ({{ $labels.severity }})'
      # The hosts are no label, because each agent would then cause a notification of its own.
      description: >-
        Agents that report this alert:
        {{- range printf "rekindle_alarm{name=%q,severity=%q,cluster=%q,subject=%q}"
        $labels.name $labels.severity $labels.cluster $labels.subject | query | sortByLabel "instance" }}
        {{ .Labels.instance }}{{ end }}. The agent log describes the problem and the remedy. To see the job runs,
        run `rekindle records --config /etc/rekindle/config.yaml`.

  - alert: RekindleWarning
    expr: |
      count by (name, severity, cluster, subject, cause) (
        rekindle_alarm{severity="warning",name!~"Paused|ConfigurationBad|LogGap"}
        unless (rekindle_alarm{name=~"Job.+"} and on (cluster) cluster:rekindle_cluster_paused:min == 1)
      )
    for: 5m
    labels: {severity: warning}
    annotations: *alarm

  # The agent retries a notification within 2 minutes, so a single failure does not fire this.
  - alert: RekindleNotificationsFailing
    expr: increase(rekindle_notification_failures_total[5m]) > 0
    for: 10m
    labels: {severity: critical}
    annotations:
      summary: Rekindle agent {{ $labels.instance }} cannot deliver notifications to {{ $labels.receiver }}
      description: >-
        The agent log has the cause. After fixing it, run `rekindle agent test-alert --config
        /etc/rekindle/config.yaml` on the agent's host.

  - alert: RekindleConfigurationBad
    expr: rekindle_config_good == 0
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: Rekindle agent {{ $labels.instance }} rejected a changed configuration
      description: >-
        The agent still uses its previous configuration, and would fail to restart. On its host, run `rekindle agent
        --check` and read the agent log.

  - alert: RekindlePaused
    expr: max by (cluster) (last_over_time(rekindle_cluster_paused[15m])) == 1
    for: 24h
    labels: {severity: warning}
    annotations:
      summary: Scheduled jobs of cluster {{ $labels.cluster }} have been paused for more than a day
      description: >-
        No scheduled jobs are running for this cluster. To end the pause, run `rekindle agent resume` or remove
        `paused` from the configuration.

  # With several agents, the latest response counts. An agent that never had a response counts as time 0.
  - alert: RekindleClusterSilent
    expr: |
      time() - max by (cluster) (rekindle_heard_time_seconds or 0 * rekindle_capture_running) > 300
      unless on (cluster) rekindle_alarm{name="NotFollowed"}
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: Continuous backup has had no response from cluster {{ $labels.cluster }} for more than 5 minutes
      description: >-
        New changes to the cluster are not being backed up. Check the cluster's health, the agent log, and the clocks
        of the agent and Prometheus. To run continuous backup manually, use `rekindle capture --config
        /etc/rekindle/config.yaml`.

  # With several agents, the lowest lag counts, and agents on standby are ignored. Raise the threshold if the flush
  # interval is longer than a minute.
  - alert: RekindleArchiveLag
    expr: |
      min by (cluster, archive) (rekindle_archive_lag_seconds unless rekindle_archive_standing_by == 1) > 120
      unless on (cluster, archive)
        label_replace(rekindle_alarm{name="ArchiveBehind"}, "archive", "$1", "subject", "(.+)")
      unless on (cluster) rekindle_alarm{name="NotFollowed"}
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: Archive {{ $labels.archive }} is {{ $value | humanizeDuration }} behind cluster {{ $labels.cluster }}
      description: >-
        Changes made in this period would be lost in a disaster. Check the agent log and the storage backend. If the
        lag persists, the agent raises ArchiveBehind.

  # The agent confirms a gap in the archive's listing, because another timeline may have the revisions that
  # rekindle_archive_gap_revisions_total counts.
  - alert: RekindleGap
    expr: |
      max by (cluster, archive) (label_replace(rekindle_alarm{name="LogGap"}, "archive", "$1", "subject", "(.+)"))
    labels: {severity: warning}
    annotations:
      summary: Revisions of cluster {{ $labels.cluster }} are missing from archive {{ $labels.archive }}
      description: >-
        The cluster compacted these revisions before they were backed up, so they cannot be restored. Later base
        backups are complete. Run `rekindle archive list` to see the restorable ranges, and read the agent log for the
        cause.

  - alert: RekindleBaseOld
    expr: |
      time() - max by (cluster, archive) (rekindle_base_time_seconds)
        > on (cluster) group_left () 2 * cluster_job:rekindle_job_period_seconds:max{job_name="base"}
      unless on (cluster) cluster:rekindle_cluster_paused:max1h == 1
      unless on (cluster) rekindle_alarm{name="JobOverdue",subject="base"}
      unless on (cluster) (
        time() - cluster_job:rekindle_job_success_time_seconds:max{job_name="base"}
          > 2 * cluster_job:rekindle_job_period_seconds:max
      )
    for: 10m
    labels: {severity: critical}
    annotations:
      summary: The newest base backup of cluster {{ $labels.cluster }} in archive {{ $labels.archive }} is {{ $value | humanizeDuration }} old
      description: >-
        The base backup is older than two schedule intervals, so a restore has to read a longer change log. Run
        `rekindle records --config /etc/rekindle/config.yaml --job base` and read the agent log.

  - alert: RekindleJobOverdue
    expr: |
      time() - cluster_job:rekindle_job_success_time_seconds:max > 2 * cluster_job:rekindle_job_period_seconds:max
      unless on (cluster) cluster:rekindle_cluster_paused:max1h == 1
      unless on (cluster, job_name) label_replace(rekindle_alarm{name="JobOverdue"}, "job_name", "$1", "subject", "(.+)")
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: Job {{ $labels.job_name }} of cluster {{ $labels.cluster }} has not succeeded for {{ $value | humanizeDuration }}
      description: >-
        No agent has completed the job for more than two schedule intervals. Run `rekindle records --config
        /etc/rekindle/config.yaml --job {{ $labels.job_name }}` and read the agent log.
