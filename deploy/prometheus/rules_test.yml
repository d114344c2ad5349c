# Unit tests of rules.yml, in promtool's format:
#
#   promtool test rules rules_test.yml
#
# or, without promtool, `go test` in rulestest. Each alert fires in one test and is silent in
# another, close to its threshold.
rule_files:
  - rules.yml
evaluation_interval: 1m

tests:
  - name: quorum is lost and the surviving node has no leader
    interval: 1m
    input_series:
      - series: 'leasenode_has_leader{job="leasenode",cluster="c",instance="n1"}'
        values: '1x4 0x10'
      - series: 'leasenode_has_leader{job="leasenode",cluster="c",instance="n2"}'
        values: '1x4 _x10'
      - series: 'leasenode_has_leader{job="leasenode",cluster="c",instance="n3"}'
        values: '1x4 _x10'
      - series: 'up{job="leasenode",cluster="c",instance="n1"}'
        values: '1x14'
      - series: 'up{job="leasenode",cluster="c",instance="n2"}'
        values: '1x4 0x10'
      - series: 'up{job="leasenode",cluster="c",instance="n3"}'
        values: '1x4 0x10'
    alert_rule_test:
      - eval_time: 5m
        alertname: LeasenodeNoLeader
        exp_alerts: []
      - eval_time: 12m
        alertname: LeasenodeNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c}
            exp_annotations:
              summary: 'Cluster c has no leader: leases cannot be acquired, renewed or released'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodenoleader
      - eval_time: 12m
        alertname: LeasenodeNodeWithoutLeader
        exp_alerts: []
      - eval_time: 12m
        alertname: LeasenodeDown
        exp_alerts:
          - exp_labels: {severity: warning, job: leasenode, cluster: c, instance: n2}
            exp_annotations:
              summary: 'Node n2 of cluster c is down or cannot be scraped'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodedown
          - exp_labels: {severity: warning, job: leasenode, cluster: c, instance: n3}
            exp_annotations:
              summary: 'Node n3 of cluster c is down or cannot be scraped'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodedown

  - name: all nodes are down
    interval: 1m
    input_series:
      - series: 'up{job="leasenode",cluster="c",instance="n1"}'
        values: '0x10'
      - series: 'up{job="leasenode",cluster="c",instance="n2"}'
        values: '0x10'
    alert_rule_test:
      - eval_time: 5m
        alertname: LeasenodeNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c}
            exp_annotations:
              summary: 'Cluster c has no leader: leases cannot be acquired, renewed or released'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodenoleader

  - name: one node is partitioned
    interval: 1m
    input_series:
      - series: 'leasenode_has_leader{job="leasenode",cluster="c",instance="n1"}'
        values: '1x10'
      - series: 'leasenode_has_leader{job="leasenode",cluster="c",instance="n2"}'
        values: '1x10'
      - series: 'leasenode_has_leader{job="leasenode",cluster="c",instance="n3"}'
        values: '1x4 0x6'
    alert_rule_test:
      - eval_time: 10m
        alertname: LeasenodeNoLeader
        exp_alerts: []
      - eval_time: 6m
        alertname: LeasenodeNodeWithoutLeader
        exp_alerts: []
      - eval_time: 10m
        alertname: LeasenodeNodeWithoutLeader
        exp_alerts:
          - exp_labels: {severity: warning, job: leasenode, cluster: c, instance: n3}
            exp_annotations:
              summary: 'Node n3 of cluster c has no leader, although other nodes do'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodenodewithoutleader

  - name: four elections in 15 minutes, with a returning node
    interval: 1m
    input_series:
      - series: 'leasenode_term{job="leasenode",cluster="c",instance="n1"}'
        values: '5x4 6 7 8 8 9x20'
      - series: 'leasenode_term{job="leasenode",cluster="c",instance="n2"}'
        values: '5x4 6 7 8 8 9x20'
      - series: 'leasenode_term{job="leasenode",cluster="c",instance="n3"}'
        values: '2x8 9x20'
    alert_rule_test:
      - eval_time: 8m
        alertname: LeasenodeElections
        exp_alerts: []
      - eval_time: 12m
        alertname: LeasenodeElections
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c}
            exp_annotations:
              summary: 'Cluster c had 4 elections in 15 minutes'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeelections
      - eval_time: 28m
        alertname: LeasenodeElections
        exp_alerts: []

  - name: a node returns after 100 terms
    interval: 1m
    input_series:
      - series: 'leasenode_term{job="leasenode",cluster="c",instance="n1"}'
        values: '105x20'
      - series: 'leasenode_term{job="leasenode",cluster="c",instance="n2"}'
        values: '105x20'
      - series: 'leasenode_term{job="leasenode",cluster="c",instance="n3"}'
        values: '5 105x19'
    alert_rule_test:
      - eval_time: 10m
        alertname: LeasenodeElections
        exp_alerts: []

  - name: the error rate falls from 10% to 1%
    interval: 1m
    input_series:
      - series: 'leasenode_requests_total{job="leasenode",cluster="c",instance="n1",method="LeaseService/Renew",code="OK"}'
        values: '0+90x20 1890+99x20'
      - series: 'leasenode_requests_total{job="leasenode",cluster="c",instance="n1",method="LeaseService/Renew",code="UNAVAILABLE"}'
        values: '0+10x20 210+1x20'
    alert_rule_test:
      - eval_time: 15m
        alertname: LeasenodeCallsFail
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c}
            exp_annotations:
              summary: 'Cluster c is failing 10% of requests'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodecallsfail
      - eval_time: 35m
        alertname: LeasenodeCallsFail
        exp_alerts: []

  - name: a request fails with an internal error
    interval: 1m
    input_series:
      - series: 'leasenode_requests_total{job="leasenode",cluster="c",instance="n1",method="LeaseService/Get",code="Internal"}'
        values: '_x4 1x10'
      - series: 'leasenode_requests_total{job="leasenode",cluster="c",instance="n2",method="LeaseService/Get",code="OK"}'
        values: '9x14'
    alert_rule_test:
      - eval_time: 3m
        alertname: LeasenodeInternalError
        exp_alerts: []
      - eval_time: 10m
        alertname: LeasenodeInternalError
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, instance: n1}
            exp_annotations:
              summary: 'Node n1 of cluster c has returned internal errors (1 since it started)'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeinternalerror

  - name: n3 diverges and exits
    interval: 1m
    input_series:
      - series: 'leasenode_digest_mismatches_total{job="leasenode",cluster="c",instance="n1",peer="n2"}'
        values: '0x20'
      - series: 'leasenode_digest_mismatches_total{job="leasenode",cluster="c",instance="n1",peer="n3"}'
        values: '0x4 1x16'
      - series: 'leasenode_digest_mismatches_total{job="leasenode",cluster="c",instance="n2",peer="n1"}'
        values: '0x20'
      - series: 'leasenode_digest_mismatches_total{job="leasenode",cluster="c",instance="n2",peer="n3"}'
        values: '0x20'
    alert_rule_test:
      - eval_time: 3m
        alertname: LeasenodeDigestMismatch
        exp_alerts: []
      - eval_time: 10m
        alertname: LeasenodeDigestMismatch
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c, peer: n3}
            exp_annotations:
              summary: 'The state of node n3 of cluster c has diverged from a peer'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodedigestmismatch

  - name: a node is down for long enough
    interval: 1m
    input_series:
      - series: 'up{job="leasenode",cluster="c",instance="n1"}'
        values: '1x20'
      - series: 'up{job="leasenode",cluster="c",instance="n2"}'
        values: '1x4 0 1x4 0x10'
    alert_rule_test:
      - eval_time: 6m
        alertname: LeasenodeDown
        exp_alerts: []
      - eval_time: 14m
        alertname: LeasenodeDown
        exp_alerts:
          - exp_labels: {severity: warning, job: leasenode, cluster: c, instance: n2}
            exp_annotations:
              summary: 'Node n2 of cluster c is down or cannot be scraped'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodedown

  - name: one of three nodes has no target
    interval: 1m
    input_series:
      - series: 'leasenode_members{job="leasenode",cluster="c",instance="n1"}'
        values: '3x20'
      - series: 'leasenode_members{job="leasenode",cluster="c",instance="n2"}'
        values: '3x20'
      - series: 'up{job="leasenode",cluster="c",instance="n1"}'
        values: '1x20'
      - series: 'up{job="leasenode",cluster="c",instance="n2"}'
        values: '1x20'
    alert_rule_test:
      - eval_time: 5m
        alertname: LeasenodeNotScraped
        exp_alerts: []
      - eval_time: 15m
        alertname: LeasenodeNotScraped
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c}
            exp_annotations:
              summary: 'Prometheus has no target for some nodes of cluster c: their alerts cannot fire'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodenotscraped

  - name: all nodes have targets, and one is down
    interval: 1m
    input_series:
      - series: 'leasenode_members{job="leasenode",cluster="c",instance="n1"}'
        values: '3x20'
      - series: 'leasenode_members{job="leasenode",cluster="c",instance="n2"}'
        values: '3x20'
      - series: 'up{job="leasenode",cluster="c",instance="n1"}'
        values: '1x20'
      - series: 'up{job="leasenode",cluster="c",instance="n2"}'
        values: '1x20'
      - series: 'up{job="leasenode",cluster="c",instance="n3"}'
        values: '0x20'
    alert_rule_test:
      - eval_time: 15m
        alertname: LeasenodeNotScraped
        exp_alerts: []

  - name: there are no targets
    interval: 1m
    input_series:
      - series: 'up{job="node"}'
        values: '1x20'
    alert_rule_test:
      - eval_time: 15m
        alertname: LeasenodeNotScraped
        exp_alerts:
          - exp_labels: {severity: warning, job: leasenode}
            exp_annotations:
              summary: 'Prometheus has no target for some nodes of cluster (any): their alerts cannot fire'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodenotscraped

  - name: one node is in a crash loop, and another is upgraded
    interval: 1m
    input_series:
      - series: 'process_start_time_seconds{job="leasenode",cluster="c",instance="n1"}'
        values: '100 160 220 280x10'
      - series: 'process_start_time_seconds{job="leasenode",cluster="c",instance="n2"}'
        values: '100x5 400x10'
    alert_rule_test:
      - eval_time: 2m
        alertname: LeasenodeRestarts
        exp_alerts: []
      - eval_time: 10m
        alertname: LeasenodeRestarts
        exp_alerts:
          - exp_labels: {severity: warning, job: leasenode, cluster: c, instance: n1}
            exp_annotations:
              summary: 'Node n1 of cluster c has started 3 times in 15 minutes'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenoderestarts

  - name: one node lags, and another is scraped a little later than the leader
    interval: 1m
    input_series:
      - series: 'leasenode_applied_index{job="leasenode",cluster="c",instance="n1"}'
        values: '0+1000x20'
      - series: 'leasenode_applied_index{job="leasenode",cluster="c",instance="n2"}'
        values: '0 0+1000x20'
      - series: 'leasenode_applied_index{job="leasenode",cluster="c",instance="n3"}'
        values: '0+900x20'
    alert_rule_test:
      - eval_time: 2m
        alertname: LeasenodeBehind
        exp_alerts: []
      - eval_time: 20m
        alertname: LeasenodeBehind
        exp_alerts:
          - exp_labels: {severity: warning, job: leasenode, cluster: c, instance: n3}
            exp_annotations:
              summary: 'Node n3 of cluster c is 1k log entries behind where the others were a minute ago'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodebehind

  - name: connections to the leader break
    interval: 1m
    input_series:
      - series: 'leasenode_failover_events_total{job="leasenode",cluster="c",instance="n2",event="recovered"}'
        values: '0+1x20'
      - series: 'leasenode_failover_events_total{job="leasenode",cluster="c",instance="n2",event="campaigned"}'
        values: '0+1x20'
      - series: 'leasenode_failover_events_total{job="leasenode",cluster="c",instance="n3",event="suspected"}'
        values: '0+1x20'
    alert_rule_test:
      - eval_time: 3m
        alertname: LeasenodePeerConnections
        exp_alerts: []
      - eval_time: 60m
        alertname: LeasenodePeerConnections
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, instance: n2}
            exp_annotations:
              summary: 'Node n2 of cluster c wrongly suspected a leader failure 20 times in an hour'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodepeerconnections

  - name: a certificate expires in less than a week, another in more
    interval: 1m
    input_series:
      - series: 'leasenode_certificate_expiry_timestamp_seconds{job="leasenode",cluster="c",instance="n1",certificate="peer"}'
        values: '259200x40'
      - series: 'leasenode_certificate_expiry_timestamp_seconds{job="leasenode",cluster="c",instance="n1",certificate="client"}'
        values: '864000x40'
    alert_rule_test:
      - eval_time: 5m
        alertname: LeasenodeCertificate
        exp_alerts: []
      - eval_time: 20m
        alertname: LeasenodeCertificate
        exp_alerts:
          - exp_labels: {severity: warning, job: leasenode, cluster: c, instance: n1, certificate: peer}
            exp_annotations:
              summary: 'The peer certificate of node n1 of cluster c expires in 2d 23h 40m 0s'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodecertificate

  - name: a CA expires in 29 days on one node, another in 31
    interval: 1m
    input_series:
      - series: 'leasenode_ca_expiry_timestamp_seconds{job="leasenode",cluster="c",instance="n1",certificate="peer"}'
        values: '2505600x20'
      - series: 'leasenode_ca_expiry_timestamp_seconds{job="leasenode",cluster="c",instance="n2",certificate="peer"}'
        values: '31536000x20'
      - series: 'leasenode_ca_expiry_timestamp_seconds{job="leasenode",cluster="c",instance="n1",certificate="client"}'
        values: '2678400x20'
    alert_rule_test:
      - eval_time: 14m
        alertname: LeasenodeCAExpiring
        exp_alerts: []
      - eval_time: 20m
        alertname: LeasenodeCAExpiring
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, certificate: peer}
            exp_annotations:
              summary: 'The peer CA of cluster c expires in 28d 23h 40m 0s'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodecaexpiring

  - name: an issuer is unreachable from n1, and was from n2 for ten minutes
    interval: 1m
    input_series:
      - series: 'leasenode_issuer_key_refresh_timestamp_seconds{job="leasenode",cluster="c",instance="n1",issuer="https://id"}'
        values: '0 60x20'
      - series: 'leasenode_issuer_key_refresh_timestamp_seconds{job="leasenode",cluster="c",instance="n2",issuer="https://id"}'
        values: '0x10 660+60x10'
    alert_rule_test:
      - eval_time: 15m
        alertname: LeasenodeIssuerUnreachable
        exp_alerts: []
      - eval_time: 20m
        alertname: LeasenodeIssuerUnreachable
        exp_alerts:
          - exp_labels: {severity: warning, job: leasenode, cluster: c, instance: n1, issuer: "https://id"}
            exp_annotations:
              summary: 'Node n1 of cluster c cannot refresh the keys of token issuer https://id'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeissuerunreachable

  - name: a policy stays invalid, and a certificate was invalid for a moment
    interval: 1m
    input_series:
      - series: 'leasenode_config_reload_failed{job="leasenode",cluster="c",instance="n1",config="policy"}'
        values: '0 1x10'
      - series: 'leasenode_config_reload_failed{job="leasenode",cluster="c",instance="n1",config="tls_peer"}'
        values: '0 1 1 0x8'
    alert_rule_test:
      - eval_time: 2m
        alertname: LeasenodeReloadFailed
        exp_alerts: []
      - eval_time: 8m
        alertname: LeasenodeReloadFailed
        exp_alerts:
          - exp_labels: {severity: warning, job: leasenode, cluster: c, instance: n1, config: policy}
            exp_annotations:
              summary: 'Node n1 of cluster c cannot reload its configuration (policy)'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodereloadfailed

  - name: a disk is full, and another was for a moment
    interval: 1m
    input_series:
      - series: 'leasenode_disk_full{job="leasenode",cluster="c",instance="n1"}'
        values: '0x4 1x10'
      - series: 'leasenode_disk_full{job="leasenode",cluster="c",instance="n2"}'
        values: '0x7 1 0x6'
    alert_rule_test:
      - eval_time: 4m
        alertname: LeasenodeDiskFull
        exp_alerts: []
      - eval_time: 8m
        alertname: LeasenodeDiskFull
        exp_alerts:
          - exp_labels: {severity: critical, job: leasenode, cluster: c, instance: n1}
            exp_annotations:
              summary: 'The disk of node n1 of cluster c is full: the node rejects writes'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodediskfull

  - name: the free space threshold depends on the snapshot size
    interval: 1m
    input_series:
      - series: 'leasenode_disk_free_bytes{job="leasenode",cluster="c",instance="n1"}'
        values: '2147483648x20'
      - series: 'leasenode_snapshot_bytes{job="leasenode",cluster="c",instance="n1"}'
        values: '1073741824x20'
      - series: 'leasenode_disk_free_bytes{job="leasenode",cluster="c",instance="n2"}'
        values: '2147483648x20'
      - series: 'leasenode_snapshot_bytes{job="leasenode",cluster="c",instance="n2"}'
        values: '1048576x20'
    alert_rule_test:
      - eval_time: 5m
        alertname: LeasenodeDiskSpace
        exp_alerts: []
      - eval_time: 15m
        alertname: LeasenodeDiskSpace
        exp_alerts:
          - exp_labels: {severity: warning, job: leasenode, cluster: c, instance: n1}
            exp_annotations:
              summary: 'The disk of node n1 of cluster c has only 2GiB free'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodediskspace

  - name: n1 has slow writes, and n2 only slow deletes
    interval: 1m
    input_series:
      - series: 'leasenode_storage_op_seconds_bucket{job="leasenode",cluster="c",instance="n1",op="write",le="0.1"}'
        values: '0+90x30'
      - series: 'leasenode_storage_op_seconds_bucket{job="leasenode",cluster="c",instance="n1",op="write",le="0.2"}'
        values: '0+100x30'
      - series: 'leasenode_storage_op_seconds_bucket{job="leasenode",cluster="c",instance="n1",op="write",le="+Inf"}'
        values: '0+100x30'
      - series: 'leasenode_storage_op_seconds_bucket{job="leasenode",cluster="c",instance="n2",op="write",le="0.1"}'
        values: '0+100x30'
      - series: 'leasenode_storage_op_seconds_bucket{job="leasenode",cluster="c",instance="n2",op="write",le="+Inf"}'
        values: '0+100x30'
      - series: 'leasenode_storage_op_seconds_bucket{job="leasenode",cluster="c",instance="n2",op="delete",le="0.1"}'
        values: '0+0x30'
      - series: 'leasenode_storage_op_seconds_bucket{job="leasenode",cluster="c",instance="n2",op="delete",le="0.2"}'
        values: '0+100x30'
      - series: 'leasenode_storage_op_seconds_bucket{job="leasenode",cluster="c",instance="n2",op="delete",le="+Inf"}'
        values: '0+100x30'
    alert_rule_test:
      - eval_time: 5m
        alertname: LeasenodeDiskSlow
        exp_alerts: []
      - eval_time: 20m
        alertname: LeasenodeDiskSlow
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, instance: n1}
            exp_annotations:
              summary: 'The p99 log write latency of node n1 of cluster c is 190ms'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodediskslow

  - name: commits are slow, then recover
    interval: 1m
    input_series:
      - series: 'leasenode_commit_seconds_bucket{job="leasenode",cluster="c",instance="n1",le="0.5"}'
        values: '0+90x20 1890+100x20'
      - series: 'leasenode_commit_seconds_bucket{job="leasenode",cluster="c",instance="n1",le="1"}'
        values: '0+100x20 2100+100x20'
      - series: 'leasenode_commit_seconds_bucket{job="leasenode",cluster="c",instance="n1",le="+Inf"}'
        values: '0+100x20 2100+100x20'
    alert_rule_test:
      - eval_time: 5m
        alertname: LeasenodeCommitsSlow
        exp_alerts: []
      - eval_time: 15m
        alertname: LeasenodeCommitsSlow
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c}
            exp_annotations:
              summary: 'The p99 commit latency of cluster c is 950ms'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodecommitsslow
      - eval_time: 40m
        alertname: LeasenodeCommitsSlow
        exp_alerts: []

  - name: n1 fails to take snapshots, n2 to receive them
    interval: 1m
    input_series:
      - series: 'leasenode_snapshot_failures_total{job="leasenode",cluster="c",instance="n1",source="taken"}'
        values: '0 1 1 3 5 7 9x15'
      - series: 'leasenode_snapshot_failures_total{job="leasenode",cluster="c",instance="n2",source="received"}'
        values: '0+2x20'
    alert_rule_test:
      - eval_time: 2m
        alertname: LeasenodeSnapshotsFail
        exp_alerts: []
      - eval_time: 10m
        alertname: LeasenodeSnapshotsFail
        exp_alerts:
          - exp_labels: {severity: warning, job: leasenode, cluster: c, instance: n1, source: taken}
            exp_annotations:
              summary: 'Node n1 of cluster c cannot write snapshots: its log is growing'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodesnapshotsfail

  - name: the log grows beyond several snapshots, but not on n3, whose state is large
    interval: 1m
    input_series:
      - series: 'leasenode_snapshot_bytes{job="leasenode",cluster="c",instance="n2"}'
        values: '9000000x20'
      - series: 'leasenode_snapshot_bytes{job="leasenode",cluster="c",instance="n3"}'
        values: '500000000x20'
      - series: 'leasenode_log_replay_bytes{job="leasenode",cluster="c",instance="n1"}'
        values: '300000000x20'
      - series: 'leasenode_log_replay_bytes{job="leasenode",cluster="c",instance="n2"}'
        values: '600000000x20'
      - series: 'leasenode_log_replay_bytes{job="leasenode",cluster="c",instance="n3"}'
        values: '600000000x20'
      - series: 'leasenode_log_replay_bytes{job="leasenode",cluster="c",instance="n4"}'
        values: '9000000x20'
    alert_rule_test:
      - eval_time: 5m
        alertname: LeasenodeSnapshotOld
        exp_alerts: []
      - eval_time: 15m
        alertname: LeasenodeSnapshotOld
        exp_alerts:
          - exp_labels: {severity: warning, job: leasenode, cluster: c, instance: n1}
            exp_annotations:
              summary: 'Node n1 of cluster c is overdue for a snapshot: its log is growing'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodesnapshotold
          - exp_labels: {severity: warning, job: leasenode, cluster: c, instance: n2}
            exp_annotations:
              summary: 'Node n2 of cluster c is overdue for a snapshot: its log is growing'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodesnapshotold

  - name: nearly all keys are used, and a node does not know the limit yet
    interval: 1m
    input_series:
      - series: 'leasenode_keys{job="leasenode",cluster="c",instance="n1"}'
        values: '79x20 85x20'
      - series: 'leasenode_max_keys{job="leasenode",cluster="c",instance="n1"}'
        values: '100x40'
      - series: 'leasenode_keys{job="leasenode",cluster="c",instance="n2"}'
        values: '0x40'
      - series: 'leasenode_max_keys{job="leasenode",cluster="c",instance="n2"}'
        values: '0x40'
    alert_rule_test:
      - eval_time: 18m
        alertname: LeasenodeKeys
        exp_alerts: []
      - eval_time: 35m
        alertname: LeasenodeKeys
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c}
            exp_annotations:
              summary: 'Cluster c has used 85% of max-keys: at 100%, new keys are rejected'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodekeys

  - name: nearly all sessions are used
    interval: 1m
    input_series:
      - series: 'leasenode_sessions{job="leasenode",cluster="c",instance="n1"}'
        values: '79x20 85x20'
      - series: 'leasenode_max_sessions{job="leasenode",cluster="c",instance="n1"}'
        values: '100x40'
    alert_rule_test:
      - eval_time: 18m
        alertname: LeasenodeSessions
        exp_alerts: []
      - eval_time: 35m
        alertname: LeasenodeSessions
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c}
            exp_annotations:
              summary: 'Cluster c has used 85% of max-sessions: at 100%, new holders renew each lease separately'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodesessions

  - name: a long queue at the leader
    interval: 1m
    input_series:
      - series: 'leasenode_waiters{job="leasenode",cluster="c",instance="n1"}'
        values: '10000x20 12000x20'
      - series: 'leasenode_waiters{job="leasenode",cluster="c",instance="n2"}'
        values: '0x40'
    alert_rule_test:
      - eval_time: 18m
        alertname: LeasenodeWaiters
        exp_alerts: []
      - eval_time: 35m
        alertname: LeasenodeWaiters
        exp_alerts:
          - exp_labels: {severity: warning, job: leasenode, cluster: c, instance: n1}
            exp_annotations:
              summary: '12k acquires are waiting in cluster c (leader n1)'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodewaiters

  - name: a limit is reached permanently, and another was for a moment
    interval: 1m
    input_series:
      - series: 'leasenode_requests_total{job="leasenode",cluster="c",instance="n1",method="LeaseService/Acquire",code="EXHAUSTED"}'
        values: '0+5x20'
      - series: 'leasenode_requests_total{job="leasenode",cluster="c",instance="n2",method="LeaseService/Acquire",code="EXHAUSTED"}'
        values: '5 6x20'
    alert_rule_test:
      - eval_time: 3m
        alertname: LeasenodeLimitReached
        exp_alerts: []
      - eval_time: 15m
        alertname: LeasenodeLimitReached
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, instance: n1, method: LeaseService/Acquire}
            exp_annotations:
              summary: 'Node n1 of cluster c is rejecting LeaseService/Acquire requests that exceed a limit'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodelimitreached

  - name: an identity exceeds a quota on one node after another, and another did for five minutes
    interval: 1m
    input_series:
      - series: 'leasenode_quota_rejections_total{job="leasenode",cluster="c",instance="n1",identity="a",quota="keys"}'
        values: '0+5x8 40x11'
      - series: 'leasenode_quota_rejections_total{job="leasenode",cluster="c",instance="n2",identity="a",quota="keys"}'
        values: '0x8 5+5x11'
      - series: 'leasenode_quota_rejections_total{job="leasenode",cluster="c",instance="n1",identity="b",quota="keys"}'
        values: '0+100x5 500x14'
    alert_rule_test:
      - eval_time: 14m
        alertname: LeasenodeQuotaExceeded
        exp_alerts: []
      - eval_time: 20m
        alertname: LeasenodeQuotaExceeded
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c, identity: a, quota: keys}
            exp_annotations:
              summary: 'Identity a keeps exceeding its keys quota in cluster c'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodequotaexceeded

  - name: n1 has slow watchers
    interval: 1m
    input_series:
      - series: 'leasenode_slow_watchers_total{job="leasenode",cluster="c",instance="n1"}'
        values: '0+1x20'
      - series: 'leasenode_slow_watch_connections_closed_total{job="leasenode",cluster="c",instance="n1"}'
        values: '0+1x20'
      - series: 'leasenode_slow_watchers_total{job="leasenode",cluster="c",instance="n2"}'
        values: '0 1 1 2x20'
      - series: 'leasenode_slow_watch_connections_closed_total{job="leasenode",cluster="c",instance="n2"}'
        values: '0x20'
    alert_rule_test:
      - eval_time: 3m
        alertname: LeasenodeSlowWatchers
        exp_alerts: []
      - eval_time: 15m
        alertname: LeasenodeSlowWatchers
        exp_alerts:
          - exp_labels: {severity: warning, job: leasenode, cluster: c, instance: n1}
            exp_annotations:
              summary: 'Node n1 of cluster c dropped 30 slow watchers in 15 minutes'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeslowwatchers

  - name: n2 saves the last backup and goes down; cluster d never had one
    interval: 1m
    input_series:
      - series: 'leasenode_backup_timestamp_seconds{job="leasenode",cluster="c",instance="n1"}'
        values: '60x1800'
      - series: 'leasenode_backup_timestamp_seconds{job="leasenode",cluster="c",instance="n2"}'
        values: '0x59 3600x600'
      - series: 'leasenode_backup_timestamp_seconds{job="leasenode",cluster="d",instance="n1"}'
        values: '0x1800'
    alert_rule_test:
      - eval_time: 27h
        alertname: LeasenodeBackupOld
        exp_alerts: []
      - eval_time: 27h30m
        alertname: LeasenodeBackupOld
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c}
            exp_annotations:
              summary: 'The latest backup of cluster c is 1d 2h 30m 0s old'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodebackupold
      - eval_time: 26h
        alertname: LeasenodeBackupMissing
        exp_alerts: []
      - eval_time: 27h30m
        alertname: LeasenodeBackupMissing
        exp_alerts:
          - exp_labels: {severity: warning, cluster: d}
            exp_annotations:
              summary: 'Cluster d has run for 26 hours without a backup'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodebackupmissing

  - name: one client leaks connections
    interval: 1m
    input_series:
      - series: 'leasenode_connections{job="leasenode",cluster="c",instance="n1",pool="client"}'
        values: '300x9 336x10'
      - series: 'leasenode_max_connections{job="leasenode",cluster="c",instance="n1",pool="client"}'
        values: '448x20'
    alert_rule_test:
      - eval_time: 14m
        alertname: LeasenodeConnections
        exp_alerts: []
      - eval_time: 16m
        alertname: LeasenodeConnections
        exp_alerts:
          - exp_labels: {severity: warning, job: leasenode, cluster: c, instance: n1, pool: client}
            exp_annotations:
              summary: 'Node n1 of cluster c uses 75% of the client connections that its file descriptor limit allows'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeconnections

  - name: n1 is not ready and has a slow link, and n2 has no leader
    interval: 1m
    input_series:
      - series: 'leasenode_ready{job="leasenode",cluster="c",instance="n1"}'
        values: '0x20'
      - series: 'leasenode_ready{job="leasenode",cluster="c",instance="n2"}'
        values: '0x20'
      - series: 'leasenode_has_leader{job="leasenode",cluster="c",instance="n1"}'
        values: '1x20'
      - series: 'leasenode_has_leader{job="leasenode",cluster="c",instance="n2"}'
        values: '0x20'
      - series: 'leasenode_peer_round_trip_seconds{job="leasenode",cluster="c",instance="n1",peer="n2"}'
        values: '0.6x20'
      - series: 'leasenode_peer_round_trip_seconds{job="leasenode",cluster="c",instance="n1",peer="n3"}'
        values: '0.08x20'
    alert_rule_test:
      - eval_time: 4m
        alertname: LeasenodeNotReady
        exp_alerts: []
      - eval_time: 6m
        alertname: LeasenodeNotReady
        exp_alerts:
          - exp_labels: {severity: warning, job: leasenode, cluster: c, instance: n1}
            exp_annotations:
              summary: 'Node n1 of cluster c has a leader but is not ready'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodenotready
      - eval_time: 9m
        alertname: LeasenodeLinkSlow
        exp_alerts: []
      - eval_time: 11m
        alertname: LeasenodeLinkSlow
        exp_alerts:
          - exp_labels: {severity: warning, job: leasenode, cluster: c, instance: n1, peer: n2}
            exp_annotations:
              summary: 'A round trip from node n1 of cluster c to n2 takes 600ms'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodelinkslow

  - name: a restore stalls, finishes, and its hold-off is ended while n2 is partitioned
    interval: 1m
    input_series:
      - series: 'leasenode_is_leader{job="leasenode",cluster="c",instance="n1"}'
        values: '1x30'
      - series: 'leasenode_is_leader{job="leasenode",cluster="c",instance="n2"}'
        values: '0x30'
      - series: 'leasenode_restoring{job="leasenode",cluster="c",instance="n1"}'
        values: '1x19 0x10'
      - series: 'leasenode_restoring{job="leasenode",cluster="c",instance="n2"}'
        values: '1x30'
      - series: 'leasenode_hold_off_remaining_seconds{job="leasenode",cluster="c",instance="n1"}'
        values: '0x9 3600-60x9 0x10'
      - series: 'leasenode_hold_off_remaining_seconds{job="leasenode",cluster="c",instance="n2"}'
        values: '0x9 3600x20'
    alert_rule_test:
      - eval_time: 4m
        alertname: LeasenodeRestoring
        exp_alerts: []
      - eval_time: 6m
        alertname: LeasenodeRestoring
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c}
            exp_annotations:
              summary: 'Cluster c grants no leases: a restore is unfinished'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenoderestoring
      - eval_time: 15m
        alertname: LeasenodeRestoring
        exp_alerts:
          - exp_labels: {severity: critical, cluster: c}
            exp_annotations:
              summary: 'Cluster c grants no leases: the hold-off after a restore ends in 55m 0s'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenoderestoring
      - eval_time: 22m
        alertname: LeasenodeRestoring
        exp_alerts: []

  - name: saturation alerts before acquires are rejected, but not for a spike
    interval: 1m
    input_series:
      - series: 'leasenode_saturation_ratio{job="leasenode",cluster="c",instance="n1"}'
        values: '0.5x4 1.6 0.5x3 0.75x10'
      - series: 'leasenode_saturation_ratio{job="leasenode",cluster="c",instance="n2"}'
        values: '0x20'
    alert_rule_test:
      - eval_time: 6m
        alertname: LeasenodeSaturation
        exp_alerts: []
      - eval_time: 18m
        alertname: LeasenodeSaturation
        exp_alerts:
          - exp_labels: {severity: warning, cluster: c}
            exp_annotations:
              summary: 'Cluster c is 75% saturated: at 100%, new leases are rejected'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodesaturation

  - name: LeasenodeProxyUploadsFailing ignores an occasional failure
    interval: 1m
    input_series:
      - series: 'leasenode_proxy_sqlite_upload_failures_total{job="notes",instance="a"}'
        values: '0+10x20'
      - series: 'leasenode_proxy_sqlite_upload_failures_total{job="notes",instance="b"}'
        values: '0x18 3 3'
    alert_rule_test:
      - eval_time: 2m
        alertname: LeasenodeProxyUploadsFailing
        exp_alerts: []
      - eval_time: 20m
        alertname: LeasenodeProxyUploadsFailing
        exp_alerts:
          - exp_labels: {severity: critical, job: notes, instance: a}
            exp_annotations:
              summary: 'Proxy a of notes cannot store its databases: writes wait, and then fail'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxyuploadsfailing

  - name: LeasenodeProxyUploadsSlow ignores an occasional delay
    interval: 1m
    input_series:
      - series: 'leasenode_proxy_sqlite_wait_seconds_bucket{job="notes",instance="a",le="1.0"}'
        values: '0+50x20'
      - series: 'leasenode_proxy_sqlite_wait_seconds_bucket{job="notes",instance="a",le="2.5"}'
        values: '0+100x20'
      - series: 'leasenode_proxy_sqlite_wait_seconds_bucket{job="notes",instance="a",le="+Inf"}'
        values: '0+100x20'
      - series: 'leasenode_proxy_sqlite_wait_seconds_bucket{job="notes",instance="b",le="1.0"}'
        values: '0+95x20'
      - series: 'leasenode_proxy_sqlite_wait_seconds_bucket{job="notes",instance="b",le="2.5"}'
        values: '0+100x20'
      - series: 'leasenode_proxy_sqlite_wait_seconds_bucket{job="notes",instance="b",le="+Inf"}'
        values: '0+100x20'
    alert_rule_test:
      - eval_time: 2m
        alertname: LeasenodeProxyUploadsSlow
        exp_alerts: []
      - eval_time: 20m
        alertname: LeasenodeProxyUploadsSlow
        exp_alerts:
          - exp_labels: {severity: warning, job: notes, instance: a}
            exp_annotations:
              summary: 'Proxy a of notes holds a tenth of its writes for over a second'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxyuploadsslow

  - name: LeasenodeProxyRestoresFailing ignores an occasional failure
    interval: 1m
    input_series:
      - series: 'leasenode_proxy_sqlite_restore_failures_total{job="notes",instance="a"}'
        values: '0+10x20'
      - series: 'leasenode_proxy_sqlite_restore_failures_total{job="notes",instance="b"}'
        values: '0x18 3 3'
    alert_rule_test:
      - eval_time: 2m
        alertname: LeasenodeProxyRestoresFailing
        exp_alerts: []
      - eval_time: 20m
        alertname: LeasenodeProxyRestoresFailing
        exp_alerts:
          - exp_labels: {severity: critical, job: notes, instance: a}
            exp_annotations:
              summary: 'Proxy a of notes cannot restore a database: that tenant is unavailable'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxyrestoresfailing

  - name: LeasenodeProxyAlarmsOverdue ignores an alarm that is set for the past
    interval: 1m
    input_series:
      - series: 'leasenode_proxy_alarm_overdue_seconds{job="notes",instance="a"}'
        values: '0+60x20'
      - series: 'leasenode_proxy_alarm_overdue_seconds{job="other",instance="b"}'
        values: '0x6 86400 0x13'
    alert_rule_test:
      - eval_time: 9m
        alertname: LeasenodeProxyAlarmsOverdue
        exp_alerts: []
      - eval_time: 11m
        alertname: LeasenodeProxyAlarmsOverdue
        exp_alerts:
          - exp_labels: {severity: warning, job: notes}
            exp_annotations:
              summary: 'A proxy of notes has an alarm that is overdue: the delayed work of a tenant is not being done'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxyalarmsoverdue

  - name: LeasenodeProxyDatabasesUnused fires from the first scrape, and for as long as its fault
    interval: 1m
    input_series:
      - series: 'leasenode_proxy_sqlite_unused_databases{job="notes",instance="a"}'
        values: '1x29 stale'
      - series: 'leasenode_proxy_sqlite_unused_databases{job="notes",instance="b"}'
        values: '_x31 0x3 1x20 0x30'
    alert_rule_test:
      - eval_time: 0m
        alertname: LeasenodeProxyDatabasesUnused
        exp_alerts:
          - exp_labels: {severity: warning, job: notes}
            exp_annotations:
              summary: 'The application of notes responds without opening its database: its writes may not be stored'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxydatabasesunused
      - eval_time: 25m
        alertname: LeasenodeProxyDatabasesUnused
        exp_alerts:
          - exp_labels: {severity: warning, job: notes}
            exp_annotations:
              summary: 'The application of notes responds without opening its database: its writes may not be stored'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxydatabasesunused
      - eval_time: 33m
        alertname: LeasenodeProxyDatabasesUnused
        exp_alerts:
          - exp_labels: {severity: warning, job: notes}
            exp_annotations:
              summary: 'The application of notes responds without opening its database: its writes may not be stored'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxydatabasesunused
      - eval_time: 55m
        alertname: LeasenodeProxyDatabasesUnused
        exp_alerts:
          - exp_labels: {severity: warning, job: notes}
            exp_annotations:
              summary: 'The application of notes responds without opening its database: its writes may not be stored'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxydatabasesunused
      - eval_time: 75m
        alertname: LeasenodeProxyDatabasesUnused
        exp_alerts: []

  - name: LeasenodeProxyAlarmsOverdue fires although its tenant keeps moving
    interval: 1m
    input_series:
      - series: 'leasenode_proxy_alarm_overdue_seconds{job="notes",instance="a"}'
        values: '3600 3660 0 0 0 0 3960 4020 0 0 0 0 0x9'
      - series: 'leasenode_proxy_alarm_overdue_seconds{job="notes",instance="b"}'
        values: '0 0 0 3780 3840 0 0 0 0 4140 4200 0 0x9'
    alert_rule_test:
      - eval_time: 9m
        alertname: LeasenodeProxyAlarmsOverdue
        exp_alerts:
          - exp_labels: {severity: warning, job: notes}
            exp_annotations:
              summary: 'A proxy of notes has an alarm that is overdue: the delayed work of a tenant is not being done'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxyalarmsoverdue
      - eval_time: 20m
        alertname: LeasenodeProxyAlarmsOverdue
        exp_alerts: []

  - name: LeasenodeProxyRestoresSlow ignores an occasional delay
    interval: 1m
    input_series:
      - series: 'leasenode_proxy_sqlite_restore_seconds_bucket{job="notes",instance="a",le="10.0"}'
        values: '0+50x20'
      - series: 'leasenode_proxy_sqlite_restore_seconds_bucket{job="notes",instance="a",le="30.0"}'
        values: '0+100x20'
      - series: 'leasenode_proxy_sqlite_restore_seconds_bucket{job="notes",instance="a",le="+Inf"}'
        values: '0+100x20'
      - series: 'leasenode_proxy_sqlite_restore_seconds_bucket{job="notes",instance="b",le="10.0"}'
        values: '0+95x20'
      - series: 'leasenode_proxy_sqlite_restore_seconds_bucket{job="notes",instance="b",le="30.0"}'
        values: '0+100x20'
      - series: 'leasenode_proxy_sqlite_restore_seconds_bucket{job="notes",instance="b",le="+Inf"}'
        values: '0+100x20'
    alert_rule_test:
      - eval_time: 2m
        alertname: LeasenodeProxyRestoresSlow
        exp_alerts: []
      - eval_time: 20m
        alertname: LeasenodeProxyRestoresSlow
        exp_alerts:
          - exp_labels: {severity: warning, job: notes, instance: a}
            exp_annotations:
              summary: 'Proxy a of notes takes over 10 s for a tenth of its restores: requests fail after 30 s'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxyrestoresslow

  - name: LeasenodeServiceDown needs all replicas to be unready or unreachable
    interval: 1m
    input_series:
      - series: 'leasenode_proxy_ready{job="notes",instance="a"}'
        values: '1x4 0x16'
      - series: 'up{job="notes",instance="a"}'
        values: '1x20'
      - series: 'leasenode_proxy_ready{job="notes",instance="b"}'
        values: '1x4'
      - series: 'up{job="notes",instance="b"}'
        values: '1x4 0x16'
      - series: 'leasenode_proxy_ready{job="rooms",instance="a"}'
        values: '0x20'
      - series: 'leasenode_proxy_ready{job="rooms",instance="b"}'
        values: '1x20'
      - series: 'up{job="other",instance="a"}'
        values: '0x20'
    alert_rule_test:
      - eval_time: 4m
        alertname: LeasenodeServiceDown
        exp_alerts: []
      - eval_time: 20m
        alertname: LeasenodeServiceDown
        exp_alerts:
          - exp_labels: {severity: critical, job: notes}
            exp_annotations:
              summary: 'Service notes has no ready replica'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeservicedown

  - name: LeasenodeServiceErrors ignores mistakes of clients and a short burst
    interval: 1m
    input_series:
      - series: 'leasenode_proxy_requests_total{job="notes",instance="a"}'
        values: '0+6000x20'
      - series: 'leasenode_proxy_errors_total{job="notes",instance="a",reason="no_owner"}'
        values: '0+120x20'
      - series: 'leasenode_proxy_requests_total{job="rooms",instance="a"}'
        values: '0+6000x20'
      - series: 'leasenode_proxy_errors_total{job="rooms",instance="a",reason="missing_key"}'
        values: '0+3000x20'
      - series: 'leasenode_proxy_errors_total{job="rooms",instance="a",reason="outcome_unknown"}'
        values: '0x18 900 900'
    alert_rule_test:
      - eval_time: 4m
        alertname: LeasenodeServiceErrors
        exp_alerts: []
      - eval_time: 20m
        alertname: LeasenodeServiceErrors
        exp_alerts:
          - exp_labels: {severity: critical, job: notes}
            exp_annotations:
              summary: 'The proxies of notes fail 2% of requests with 502 or 503'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeserviceerrors

  - name: LeasenodeServiceQuarantine ignores a single quarantine
    interval: 1m
    input_series:
      - series: 'leasenode_proxy_errors_total{job="notes",instance="a",reason="quarantined"}'
        values: '0+5x20'
      - series: 'leasenode_proxy_errors_total{job="rooms",instance="a",reason="quarantined"}'
        values: '0x18 9 9'
    alert_rule_test:
      - eval_time: 4m
        alertname: LeasenodeServiceQuarantine
        exp_alerts: []
      - eval_time: 20m
        alertname: LeasenodeServiceQuarantine
        exp_alerts:
          - exp_labels: {severity: warning, job: notes}
            exp_annotations:
              summary: 'A tenant of notes keeps crashing the application'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeservicequarantine

  - name: LeasenodeProxyNotReady includes a proxy that is down, but not a deployment
    interval: 1m
    input_series:
      - series: 'leasenode_proxy_ready{job="notes",instance="a"}'
        values: '1x4'
      - series: 'up{job="notes",instance="a"}'
        values: '1x4 0x16'
      - series: 'leasenode_proxy_ready{job="notes",instance="b"}'
        values: '1x18 0 0'
      - series: 'up{job="notes",instance="b"}'
        values: '1x20'
      - series: 'up{job="other",instance="a"}'
        values: '0x20'
    alert_rule_test:
      - eval_time: 8m
        alertname: LeasenodeProxyNotReady
        exp_alerts: []
      - eval_time: 20m
        alertname: LeasenodeProxyNotReady
        exp_alerts:
          - exp_labels: {severity: warning, job: notes, instance: a}
            exp_annotations:
              summary: 'Proxy a of notes is not ready or cannot be scraped'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxynotready

  - name: LeasenodeProxyRestarts ignores one restart, and other programs
    interval: 1m
    input_series:
      - series: 'leasenode_proxy_ready{job="notes",instance="a"}'
        values: '1x20'
      - series: 'process_start_time_seconds{job="notes",instance="a"}'
        values: '1x10 2 3 4x8'
      - series: 'leasenode_proxy_ready{job="notes",instance="b"}'
        values: '1x20'
      - series: 'process_start_time_seconds{job="notes",instance="b"}'
        values: '1x10 2x10'
      - series: 'process_start_time_seconds{job="other",instance="a"}'
        values: '1+1x20'
    alert_rule_test:
      - eval_time: 12m
        alertname: LeasenodeProxyRestarts
        exp_alerts: []
      - eval_time: 20m
        alertname: LeasenodeProxyRestarts
        exp_alerts:
          - exp_labels: {severity: warning, job: notes, instance: a}
            exp_annotations:
              summary: 'Proxy a of notes keeps restarting'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxyrestarts

  - name: LeasenodeProxyCommandRestarts adds up the replicas, and ignores two failures
    interval: 1m
    input_series:
      - series: 'leasenode_proxy_command_failures_total{job="wiki",instance="a"}'
        values: '0x20 1x9 2x30'
      - series: 'leasenode_proxy_command_failures_total{job="wiki",instance="b"}'
        values: '0x25 1x35'
    alert_rule_test:
      - eval_time: 29m
        alertname: LeasenodeProxyCommandRestarts
        exp_alerts: []
      - eval_time: 32m
        alertname: LeasenodeProxyCommandRestarts
        exp_alerts:
          - exp_labels: {severity: critical, job: wiki}
            exp_annotations:
              summary: 'The command of wiki keeps restarting'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxycommandrestarts
      - eval_time: 55m
        alertname: LeasenodeProxyCommandRestarts
        exp_alerts: []

  - name: LeasenodeProxyStandbyFailing ignores a short failure
    interval: 1m
    input_series:
      - series: 'leasenode_proxy_sqlite_standby_failing{job="wiki",instance="a"}'
        values: '0 1x3 0x4 1x10'
    alert_rule_test:
      - eval_time: 4m
        alertname: LeasenodeProxyStandbyFailing
        exp_alerts: []
      - eval_time: 18m
        alertname: LeasenodeProxyStandbyFailing
        exp_alerts:
          - exp_labels: {severity: warning, job: wiki, instance: a}
            exp_annotations:
              summary: 'Standby a of wiki cannot keep its copy of the database: a takeover will be slow, or fail'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxystandbyfailing

  - name: LeasenodeProxyFenced ignores evictions
    interval: 1m
    input_series:
      - series: 'leasenode_proxy_ready{job="notes",instance="a"}'
        values: '1x20'
      - series: 'leasenode_holder_fences_total{job="notes",instance="a",cause="unreachable"}'
        values: '0x15 40x5'
      - series: 'leasenode_proxy_ready{job="notes",instance="b"}'
        values: '1x20'
      - series: 'leasenode_holder_fences_total{job="notes",instance="b",cause="evicted"}'
        values: '0+1x20'
    alert_rule_test:
      - eval_time: 15m
        alertname: LeasenodeProxyFenced
        exp_alerts: []
      - eval_time: 20m
        alertname: LeasenodeProxyFenced
        exp_alerts:
          - exp_labels: {severity: warning, job: notes, instance: a}
            exp_annotations:
              summary: 'Proxy a of notes had to stop tenants, because it could not renew their leases'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxyfenced

  - name: LeasenodeServiceDegraded ignores a replica that has stepped aside
    interval: 1m
    input_series:
      - series: 'leasenode_proxy_health{job="notes",instance="a",state="degraded",reason="store"}'
        values: '1x5'
      - series: 'leasenode_proxy_health{job="rooms",instance="a",state="unhealthy",reason="store"}'
        values: '1x5'
    alert_rule_test:
      - eval_time: 0m
        alertname: LeasenodeServiceDegraded
        exp_alerts: []
      - eval_time: 2m
        alertname: LeasenodeServiceDegraded
        exp_alerts:
          - exp_labels: {severity: critical, job: notes, reason: store}
            exp_annotations:
              summary: 'Replicas of notes keep serving with a fault: store'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeservicedegraded

  - name: LeasenodeProxyTakesNoTenants leaves an unhealthy proxy to its own alert
    interval: 1m
    input_series:
      - series: 'leasenode_proxy_health{job="notes",instance="a",state="healthy"}'
        values: '1x20'
      - series: 'leasenode_replica_accepting{job="notes",instance="a"}'
        values: '0x20'
      - series: 'leasenode_proxy_health{job="notes",instance="b",state="unhealthy",reason="store"}'
        values: '1x20'
      - series: 'leasenode_replica_accepting{job="notes",instance="b"}'
        values: '0x20'
    alert_rule_test:
      - eval_time: 9m
        alertname: LeasenodeProxyTakesNoTenants
        exp_alerts: []
      - eval_time: 20m
        alertname: LeasenodeProxyTakesNoTenants
        exp_alerts:
          - exp_labels: {severity: warning, job: notes, instance: a}
            exp_annotations:
              summary: 'Proxy a of notes is ready, but takes no new tenants'
              runbook_url: https://github.com/leasenode/leasenode/blob/main/docs/operations/alerts.md#leasenodeproxytakesnotenants
