# Alerting rules for leasenode. See docs/operations/alerts.md for the runbooks, and
# prometheus.yml for the required labels.
#
# critical: leases or tenants are unavailable or at risk. Page someone.
# warning: the cluster or service is serving, but needs attention the same day.
groups:
  - name: leasenode-cluster
    rules:
      # A node that cannot be scraped counts as one without a leader.
      - alert: LeasenodeNoLeader
        expr: max by (cluster) (leasenode_has_leader or 0 * up{job="leasenode"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Cluster {{ $labels.cluster }} has no leader: leases cannot be acquired, renewed or released'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodenoleader

      - alert: LeasenodeNodeWithoutLeader
        expr: leasenode_has_leader == 0 and on (cluster) max by (cluster) (leasenode_has_leader) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.instance }} of cluster {{ $labels.cluster }} has no leader, although other nodes do'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodenodewithoutleader

      # Uses the median, because a returning node jumps over all the terms that it missed.
      # A rolling restart of three nodes causes up to three elections.
      - alert: LeasenodeElections
        expr: quantile by (cluster) (0.5, max_over_time(leasenode_term[15m]) - min_over_time(leasenode_term[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: 'Cluster {{ $labels.cluster }} had {{ $value | humanize }} elections in 15 minutes'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeelections

      - alert: LeasenodeCallsFail
        expr: |
          sum by (cluster) (rate(leasenode_requests_total{code=~"UNAVAILABLE|OUTCOME_UNKNOWN"}[5m]))
            / sum by (cluster) (rate(leasenode_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Cluster {{ $labels.cluster }} is failing {{ $value | humanizePercentage }} of requests'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodecallsfail

      # Any internal error is a bug. Fires until the node restarts.
      - alert: LeasenodeInternalError
        expr: sum by (cluster, instance) (leasenode_requests_total{code="Internal"}) > 0
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.instance }} of cluster {{ $labels.cluster }} has returned internal errors ({{ $value | humanize }} since it started)'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeinternalerror

      # A node that diverges from a quorum exits, so its peers report the mismatch.
      - alert: LeasenodeDigestMismatch
        expr: sum by (cluster, peer) (increase(leasenode_digest_mismatches_total[6h])) > 0
        labels: {severity: critical}
        annotations:
          summary: 'The state of node {{ $labels.peer }} of cluster {{ $labels.cluster }} has diverged from a peer'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodedigestmismatch

      # Includes backups from nodes that have since gone down. 26 hours allows for variation
      # in a daily job. LeasenodeBackupMissing covers clusters that never had a backup.
      - alert: LeasenodeBackupOld
        expr: time() - (max by (cluster) (max_over_time(leasenode_backup_timestamp_seconds[26h])) > 0) > 26 * 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The latest backup of cluster {{ $labels.cluster }} is {{ $value | humanizeDuration }} old'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodebackupold

      # The offset shows that the cluster ran 26 hours ago. Unlike "for: 26h", it survives restarts.
      - alert: LeasenodeBackupMissing
        expr: max by (cluster) (max_over_time(leasenode_backup_timestamp_seconds[26h])) == 0 and on (cluster) leasenode_backup_timestamp_seconds offset 26h
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Cluster {{ $labels.cluster }} has run for 26 hours without a backup'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodebackupmissing

      # Only the leader counts: a partitioned follower does not see the hold-off end.
      - alert: LeasenodeRestoring
        expr: max by (cluster) (leasenode_hold_off_remaining_seconds and leasenode_restoring == 1 and leasenode_is_leader == 1)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'Cluster {{ $labels.cluster }} grants no leases: {{ if gt $value 0.0 }}the hold-off after a restore ends in {{ $value | humanizeDuration }}{{ else }}a restore is unfinished{{ end }}'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenoderestoring

  - name: leasenode-nodes
    rules:
      - alert: LeasenodeDown
        expr: up{job="leasenode"} == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.instance }} of cluster {{ $labels.cluster }} is down or cannot be scraped'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodedown

      - alert: LeasenodeNotScraped
        expr: |
          max by (cluster) (leasenode_members) > count by (cluster) (up{job="leasenode"})
            or absent(up{job="leasenode"})
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Prometheus has no target for some nodes of cluster {{ or $labels.cluster "(any)" }}: their alerts cannot fire'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodenotscraped

      - alert: LeasenodeRestarts
        expr: changes(process_start_time_seconds{job="leasenode"}[15m]) > 2
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.instance }} of cluster {{ $labels.cluster }} has started {{ $value | humanize }} times in 15 minutes'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenoderestarts

      - alert: LeasenodeNotReady
        expr: leasenode_ready == 0 and leasenode_has_leader == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.instance }} of cluster {{ $labels.cluster }} has a leader but is not ready'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodenotready

      - alert: LeasenodeLinkSlow
        expr: leasenode_peer_round_trip_seconds > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'A round trip from node {{ $labels.instance }} of cluster {{ $labels.cluster }} to {{ $labels.peer }} takes {{ $value | humanizeDuration }}'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodelinkslow

      # Compares with the index of a minute ago, because nodes are scraped at different times.
      - alert: LeasenodeBehind
        expr: |
          max by (cluster) (leasenode_applied_index offset 1m)
            - on (cluster) group_right leasenode_applied_index > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.instance }} of cluster {{ $labels.cluster }} is {{ $value | humanize }} log entries behind where the others were a minute ago'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodebehind

      # False alarms of the failure detector.
      - alert: LeasenodePeerConnections
        expr: sum by (cluster, instance) (increase(leasenode_failover_events_total{event="recovered"}[1h])) > 10
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.instance }} of cluster {{ $labels.cluster }} wrongly suspected a leader failure {{ $value | printf "%.0f" }} times in an hour'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodepeerconnections

      # Lower the threshold for short-lived certificates.
      - alert: LeasenodeCertificate
        expr: leasenode_certificate_expiry_timestamp_seconds - time() < 7 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The {{ $labels.certificate }} certificate of node {{ $labels.instance }} of cluster {{ $labels.cluster }} expires in {{ $value | humanizeDuration }}'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodecertificate

      # A new CA must reach every client, which takes longer than renewing a certificate.
      - alert: LeasenodeCAExpiring
        expr: min by (cluster, certificate) (leasenode_ca_expiry_timestamp_seconds) - time() < 30 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The {{ $labels.certificate }} CA of cluster {{ $labels.cluster }} expires in {{ $value | humanizeDuration }}'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodecaexpiring

      # Keys are refreshed every minute. The timestamp is 0 until the first success.
      - alert: LeasenodeIssuerUnreachable
        expr: time() - leasenode_issuer_key_refresh_timestamp_seconds > 300
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.instance }} of cluster {{ $labels.cluster }} cannot refresh the keys of token issuer {{ $labels.issuer }}'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeissuerunreachable

      - alert: LeasenodeReloadFailed
        expr: leasenode_config_reload_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.instance }} of cluster {{ $labels.cluster }} cannot reload its configuration ({{ $labels.config }})'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodereloadfailed

  - name: leasenode-disks
    rules:
      - alert: LeasenodeDiskFull
        expr: leasenode_disk_full == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'The disk of node {{ $labels.instance }} of cluster {{ $labels.cluster }} is full: the node rejects writes'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodediskfull

      # Leaves space for the log (about 200 MiB by default) and for a new snapshot.
      - alert: LeasenodeDiskSpace
        expr: leasenode_disk_free_bytes < 512 * 2^20 + 2 * leasenode_snapshot_bytes
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'The disk of node {{ $labels.instance }} of cluster {{ $labels.cluster }} has only {{ $value | humanize1024 }}B free'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodediskspace

      # Each commit waits for a write on the leader, and for one on a follower.
      - alert: LeasenodeDiskSlow
        expr: histogram_quantile(0.99, sum by (cluster, instance, le) (rate(leasenode_storage_op_seconds_bucket{op="write"}[5m]))) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'The p99 log write latency of node {{ $labels.instance }} of cluster {{ $labels.cluster }} is {{ $value | humanizeDuration }}'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodediskslow

      - alert: LeasenodeCommitsSlow
        expr: histogram_quantile(0.99, sum by (cluster, le) (rate(leasenode_commit_seconds_bucket[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'The p99 commit latency of cluster {{ $labels.cluster }} is {{ $value | humanizeDuration }}'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodecommitsslow

      # A failed snapshot is retried every 30 seconds.
      - alert: LeasenodeSnapshotsFail
        expr: increase(leasenode_snapshot_failures_total{source="taken"}[15m]) > 2
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.instance }} of cluster {{ $labels.cluster }} cannot write snapshots: its log is growing'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodesnapshotsfail

      # Uses log growth instead of age, because an idle cluster needs no snapshots. One is due
      # after --snapshot-mib (64 MiB by default) or the size of the last one, whichever is larger.
      # If you raise --snapshot-mib, set the first threshold to four times its value.
      - alert: LeasenodeSnapshotOld
        expr: leasenode_log_replay_bytes > 4 * 64 * 2^20 unless leasenode_log_replay_bytes < 4 * leasenode_snapshot_bytes
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.instance }} of cluster {{ $labels.cluster }} is overdue for a snapshot: its log is growing'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodesnapshotold

  - name: leasenode-limits
    rules:
      - alert: LeasenodeSaturation
        expr: max by (cluster) (avg_over_time(leasenode_saturation_ratio[2m])) > 0.7
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Cluster {{ $labels.cluster }} is {{ $value | humanizePercentage }} saturated: at 100%, new leases are rejected'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodesaturation

      - alert: LeasenodeKeys
        expr: max by (cluster) (leasenode_keys) / (max by (cluster) (leasenode_max_keys) > 0) > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Cluster {{ $labels.cluster }} has used {{ $value | humanizePercentage }} of max-keys: at 100%, new keys are rejected'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodekeys

      - alert: LeasenodeSessions
        expr: max by (cluster) (leasenode_sessions) / (max by (cluster) (leasenode_max_sessions) > 0) > 0.8
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Cluster {{ $labels.cluster }} has used {{ $value | humanizePercentage }} of max-sessions: at 100%, new holders renew each lease separately'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodesessions

      # The default --calls-mib fits about 24,000 waiters.
      - alert: LeasenodeWaiters
        expr: leasenode_waiters > 10000
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value | humanize }} acquires are waiting in cluster {{ $labels.cluster }} (leader {{ $labels.instance }})'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodewaiters

      # One address can use at most 75% of a pool.
      - alert: LeasenodeConnections
        expr: leasenode_connections / leasenode_max_connections > 0.7
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.instance }} of cluster {{ $labels.cluster }} uses {{ $value | humanizePercentage }} of the {{ $labels.pool }} connections that its file descriptor limit allows'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeconnections

      - alert: LeasenodeLimitReached
        expr: sum by (cluster, instance, method) (rate(leasenode_requests_total{code="EXHAUSTED"}[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.instance }} of cluster {{ $labels.cluster }} is rejecting {{ $labels.method }} requests that exceed a limit'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodelimitreached

      # Summed over the nodes, because clients move between them.
      - alert: LeasenodeQuotaExceeded
        expr: sum by (cluster, identity, quota) (rate(leasenode_quota_rejections_total[5m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Identity {{ $labels.identity }} keeps exceeding its {{ $labels.quota }} quota in cluster {{ $labels.cluster }}'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodequotaexceeded

      - alert: LeasenodeSlowWatchers
        expr: |
          increase(leasenode_slow_watchers_total[15m])
            + increase(leasenode_slow_watch_connections_closed_total[15m]) > 10
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.instance }} of cluster {{ $labels.cluster }} dropped {{ $value | printf "%.0f" }} slow watchers in 15 minutes'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeslowwatchers

  # For "leasenode proxy". Scrape the proxies of each service in a job of their own.
  - name: leasenode-services
    rules:
      # A job that had proxies in the last day is a service. A target that cannot be scraped is not ready.
      - alert: LeasenodeServiceDown
        expr: max by (job) (leasenode_proxy_ready or (0 * up and on (job) last_over_time(leasenode_proxy_ready[1d]))) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Service {{ $labels.job }} has no ready replica'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeservicedown

      # Omits the responses to a client's own mistakes. The errors of a single crash end too soon to count.
      - alert: LeasenodeServiceErrors
        expr: |
          sum by (job) (rate(leasenode_proxy_errors_total{reason!~"missing_key|invalid_key|invalid_body|reserved_path|key_refused"}[2m]))
            / sum by (job) (rate(leasenode_proxy_requests_total[2m])) > 0.01
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'The proxies of {{ $labels.job }} fail {{ $value | humanizePercentage }} of requests with 502 or 503'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeserviceerrors

      # One tenant can be too small for LeasenodeServiceErrors. The log line of a quarantine names it.
      - alert: LeasenodeServiceQuarantine
        expr: sum by (job) (rate(leasenode_proxy_errors_total{reason="quarantined"}[3m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'A tenant of {{ $labels.job }} keeps crashing the application'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeservicequarantine

      - alert: LeasenodeServiceDegraded
        expr: count by (job, reason) (leasenode_proxy_health{state="degraded"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Replicas of {{ $labels.job }} keep serving with a fault: {{ $labels.reason }}'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeservicedegraded

      - alert: LeasenodeProxyNotReady
        expr: (leasenode_proxy_ready or (0 * up and on (job) last_over_time(leasenode_proxy_ready[1d]))) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Proxy {{ $labels.instance }} of {{ $labels.job }} is not ready or cannot be scraped'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxynotready

      - alert: LeasenodeProxyRestarts
        expr: changes(process_start_time_seconds[15m]) > 2 and on (job, instance) last_over_time(leasenode_proxy_ready[15m])
        labels: {severity: warning}
        annotations:
          summary: 'Proxy {{ $labels.instance }} of {{ $labels.job }} keeps restarting'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxyrestarts

      # The key moves with each failure. The window has room for three starts that reach the default --start-timeout.
      - alert: LeasenodeProxyCommandRestarts
        expr: sum by (job) (increase(leasenode_proxy_command_failures_total[20m])) >= 3
        labels: {severity: critical}
        annotations:
          summary: 'The command of {{ $labels.job }} keeps restarting'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxycommandrestarts

      # An eviction is intended, as in "leasenode database import".
      - alert: LeasenodeProxyFenced
        expr: |
          sum by (job, instance) (increase(leasenode_holder_fences_total{cause!="evicted"}[15m])) > 0
            and on (job, instance) leasenode_proxy_ready
        labels: {severity: warning}
        annotations:
          summary: 'Proxy {{ $labels.instance }} of {{ $labels.job }} had to stop tenants, because it could not renew their leases'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxyfenced

      - alert: LeasenodeProxyTakesNoTenants
        expr: leasenode_replica_accepting == 0 and on (job, instance) leasenode_proxy_health{state="healthy"}
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Proxy {{ $labels.instance }} of {{ $labels.job }} is ready, but takes no new tenants'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxytakesnotenants

  # For "leasenode proxy --sqlite".
  - name: leasenode-databases
    rules:
      # This and the restores count attempts. A sum over many healthy replicas would always have some that fail.
      - alert: LeasenodeProxyUploadsFailing
        expr: rate(leasenode_proxy_sqlite_upload_failures_total[2m]) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'Proxy {{ $labels.instance }} of {{ $labels.job }} cannot store its databases: writes wait, and then fail'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxyuploadsfailing

      - alert: LeasenodeProxyUploadsSlow
        expr: histogram_quantile(0.9, sum by (job, instance, le) (rate(leasenode_proxy_sqlite_wait_seconds_bucket[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Proxy {{ $labels.instance }} of {{ $labels.job }} holds a tenth of its writes for over a second'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxyuploadsslow

      - alert: LeasenodeProxyRestoresFailing
        expr: rate(leasenode_proxy_sqlite_restore_failures_total[5m]) > 0
        for: 6m
        labels: {severity: critical}
        annotations:
          summary: 'Proxy {{ $labels.instance }} of {{ $labels.job }} cannot restore a database: that tenant is unavailable'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxyrestoresfailing

      - alert: LeasenodeProxyRestoresSlow
        expr: histogram_quantile(0.9, sum by (job, instance, le) (rate(leasenode_proxy_sqlite_restore_seconds_bucket[15m]))) > 10
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'Proxy {{ $labels.instance }} of {{ $labels.job }} takes over 10 s for a tenth of its restores: requests fail after 30 s'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxyrestoresslow

      - alert: LeasenodeProxyStandbyFailing
        expr: leasenode_proxy_sqlite_standby_failing == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Standby {{ $labels.instance }} of {{ $labels.job }} cannot keep its copy of the database: a takeover will be slow, or fail'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxystandbyfailing

      # The gauge moves with its tenant. The window covers a move, during which no replica reports it.
      - alert: LeasenodeProxyAlarmsOverdue
        expr: max by (job) (max_over_time(leasenode_proxy_alarm_overdue_seconds[2m])) > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'A proxy of {{ $labels.job }} has an alarm that is overdue: the delayed work of a tenant is not being done'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxyalarmsoverdue

      # The window covers a tenant that is idle for a while.
      - alert: LeasenodeProxyDatabasesUnused
        expr: max by (job) (max_over_time(leasenode_proxy_sqlite_unused_databases[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: 'The application of {{ $labels.job }} responds without opening its database: its writes may not be stored'
          runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxydatabasesunused
