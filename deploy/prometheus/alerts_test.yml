# Each rule fires for the job nuthatch-bad and not for nuthatch-good: promtool test rules alerts_test.yml
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="nuthatch-good", instance="a"}', values: 1+0x30}
      - {series: 'up{job="nuthatch-bad", instance="a"}', values: 0+0x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchDown
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, instance: a, severity: critical}
            exp_annotations:
              summary: The node does not answer scrapes.
  - interval: 1m
    input_series:
      - {series: 'nuthatch_ready{job="nuthatch-good", instance="a"}', values: 1+0x30}
      - {series: 'nuthatch_ready{job="nuthatch-bad", instance="a"}', values: 0+0x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchNotReady
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, instance: a, severity: warning}
            exp_annotations:
              summary: The node is not ready. /healthz/ready gives the reason.
  - interval: 1m
    input_series:
      - {series: 'redis_cluster_slots_fail{job="nuthatch-good", instance="a"}', values: 0+0x30}
      - {series: 'redis_cluster_slots_fail{job="nuthatch-bad", instance="a"}', values: 5461+0x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchSlotsUnserved
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, severity: critical}
            exp_annotations:
              summary: Some slots have no running primary. Run nuthatch doctor.
  - interval: 1m
    input_series:
      - {series: 'nuthatch_shards_offline{job="nuthatch-good", instance="a"}', values: 0+0x30}
      - {series: 'nuthatch_shards_offline{job="nuthatch-bad", instance="a"}', values: 1+0x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchShardOffline
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, severity: critical}
            exp_annotations:
              summary: A shard has lost its last current copy and needs an operator.
  - interval: 1m
    input_series:
      - {series: 'nuthatch_raft_has_leader{job="nuthatch-good", instance="a"}', values: 1+0x30}
      - {series: 'nuthatch_raft_has_leader{job="nuthatch-bad", instance="a"}', values: 0+0x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchNoRaftLeader
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, instance: a, severity: critical}
            exp_annotations:
              summary: The node hears of no Raft leader, so it cannot take part in a failover.
  - interval: 1m
    input_series:
      - {series: 'nuthatch_raft_term{job="nuthatch-good", instance="a"}', values: 3+0x30}
      - {series: 'nuthatch_raft_term{job="nuthatch-bad", instance="a"}', values: 3+1x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchFrequentElections
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, severity: warning}
            exp_annotations:
              summary: Raft leaders change often. Check the network and the disks of the voters.
  - interval: 1m
    input_series:
      - {series: 'nuthatch_failovers_total{job="nuthatch-good", instance="a"}', values: 1+0x30}
      - {series: 'nuthatch_failovers_total{job="nuthatch-bad", instance="a"}', values: 0+0x24 1+0x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchFailover
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, severity: info}
            exp_annotations:
              summary: A shard has changed its primary.
  - interval: 1m
    input_series:
      - {series: 'nuthatch_shard_in_sync_members{job="nuthatch-good", instance="a"}', values: 2+0x30}
      - {series: 'nuthatch_shard_in_sync_members{job="nuthatch-bad", instance="a"}', values: 1+0x30}
      - {series: 'nuthatch_shard_members{job="nuthatch-good", instance="a"}', values: 2+0x30}
      - {series: 'nuthatch_shard_members{job="nuthatch-bad", instance="a"}', values: 2+0x30}
      - {series: 'nuthatch_shard_is_primary{job="nuthatch-good", instance="a"}', values: 1+0x30}
      - {series: 'nuthatch_shard_is_primary{job="nuthatch-bad", instance="a"}', values: 1+0x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchReplicaOutOfSync
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, instance: a, severity: warning}
            exp_annotations:
              summary: A replica of this primary is not in sync and cannot be promoted.
  - interval: 1m
    input_series:
      - {series: 'nuthatch_replica_lag_bytes{job="nuthatch-good", instance="a"}', values: 4096+0x30}
      - {series: 'nuthatch_replica_lag_bytes{job="nuthatch-bad", instance="a"}', values: 20000000+0x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchReplicaLag
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, instance: a, severity: warning}
            exp_annotations:
              summary: A replica is more than 16 MiB behind this primary.
  - interval: 1m
    input_series:
      - {series: 'nuthatch_migrations_interrupted{job="nuthatch-good", instance="a"}', values: 0+0x30}
      - {series: 'nuthatch_migrations_interrupted{job="nuthatch-bad", instance="a"}', values: 2+0x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchMigrationFailing
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, severity: warning}
            exp_annotations:
              summary: Migrations keep failing. CLUSTER GETSLOTMIGRATIONS gives the reasons.
  - interval: 1m
    input_series:
      - {series: 'redis_aof_last_write_status{job="nuthatch-good", instance="a"}', values: 1+0x30}
      - {series: 'redis_aof_last_write_status{job="nuthatch-bad", instance="a"}', values: 1+0x30}
      - {series: 'redis_rdb_last_bgsave_status{job="nuthatch-good", instance="a"}', values: 1+0x30}
      - {series: 'redis_rdb_last_bgsave_status{job="nuthatch-bad", instance="a"}', values: 0+0x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchPersistenceFailing
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, instance: a, severity: critical}
            exp_annotations:
              summary: The node cannot write to its disk and may refuse writes.
  - interval: 1m
    input_series:
      - {series: 'redis_memory_used_bytes{job="nuthatch-good", instance="a"}', values: 95+0x30}
      - {series: 'redis_memory_used_bytes{job="nuthatch-bad", instance="a"}', values: 95+0x30}
      - {series: 'redis_memory_max_bytes{job="nuthatch-good", instance="a"}', values: 0+0x30}
      - {series: 'redis_memory_max_bytes{job="nuthatch-bad", instance="a"}', values: 100+0x30}
      - {series: 'redis_instance_info{job="nuthatch-good", instance="a", maxmemory_policy="noeviction"}', values: 1+0x30}
      - {series: 'redis_instance_info{job="nuthatch-bad", instance="a", maxmemory_policy="noeviction"}', values: 1+0x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchMemoryNearlyFull
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, instance: a, severity: warning}
            exp_annotations:
              summary: The node uses over 90% of its memory limit and evicts nothing, so writes will soon fail.
  - interval: 1m
    input_series:
      - {series: 'redis_connected_clients{job="nuthatch-good", instance="a"}', values: 50+0x30}
      - {series: 'redis_connected_clients{job="nuthatch-bad", instance="a"}', values: 9500+0x30}
      - {series: 'redis_max_clients{job="nuthatch-good", instance="a"}', values: 10000+0x30}
      - {series: 'redis_max_clients{job="nuthatch-bad", instance="a"}', values: 10000+0x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchTooManyClients
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, instance: a, severity: warning}
            exp_annotations:
              summary: The node has over 90% of maxclients.
  - interval: 1m
    input_series:
      - {series: 'nuthatch_stalled_seconds_total{job="nuthatch-good", instance="a"}', values: 0+0.1x30}
      - {series: 'nuthatch_stalled_seconds_total{job="nuthatch-bad", instance="a"}', values: 0+2x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchStalls
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, instance: a, severity: warning}
            exp_annotations:
              summary: Threads stall for over 3 s in 5 minutes. Run nuthatch doctor.
  - interval: 1m
    input_series:
      - {series: 'nuthatch_expiry_lag_seconds{job="nuthatch-good", instance="a"}', values: 0.05+0x30}
      - {series: 'nuthatch_expiry_lag_seconds{job="nuthatch-bad", instance="a"}', values: 60+0x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchExpiryLag
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, instance: a, severity: warning}
            exp_annotations:
              summary: Expired keys are removed late and keep their memory.
  - interval: 1m
    input_series:
      - {series: 'nuthatch_tls_certificate_expires_in_seconds{job="nuthatch-good", instance="a"}', values: 2592000+0x30}
      - {series: 'nuthatch_tls_certificate_expires_in_seconds{job="nuthatch-bad", instance="a"}', values: 86400+0x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchCertificateExpiring
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, instance: a, severity: warning}
            exp_annotations:
              summary: A TLS certificate expires within 7 days.
  - interval: 1m
    input_series:
      - {series: 'nuthatch_tls_last_reload_status{job="nuthatch-good", instance="a"}', values: 1+0x30}
      - {series: 'nuthatch_tls_last_reload_status{job="nuthatch-bad", instance="a"}', values: 0+0x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchCertificateReloadFailing
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, instance: a, severity: warning}
            exp_annotations:
              summary: The TLS files on disk are invalid. The node keeps the previous ones until it restarts.
  - interval: 1m
    input_series:
      - {series: 'up{job="nuthatch-good", instance="a"}', values: 1+0x30}
      - {series: 'up{job="nuthatch-bad", instance="a"}', values: 1+0x10 stale}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchAbsent
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, severity: critical}
            exp_annotations:
              summary: Prometheus finds no node of this cluster. Check for pods that cannot be scheduled.
  - interval: 1m
    input_series: []
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchAbsent
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: Prometheus finds no node of this cluster. Check for pods that cannot be scheduled.
  - interval: 1m
    input_series:
      - {series: 'nuthatch_nodes_failed{job="nuthatch-good", instance="a"}', values: 0+0x30}
      - {series: 'nuthatch_nodes_failed{job="nuthatch-bad", instance="a"}', values: 1+0x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchNodeFailed
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, severity: critical}
            exp_annotations:
              summary: The cluster has declared a member failed. Start it, or run nuthatch remove.
  - interval: 1m
    input_series:
      - {series: 'redis_memory_used_rss_bytes{job="nuthatch-good", instance="a"}', values: 80+0x30}
      - {series: 'redis_memory_used_rss_bytes{job="nuthatch-bad", instance="a"}', values: 95+0x30}
      - {series: 'redis_memory_used_rss_bytes{job="nuthatch-good", instance="full"}', values: 99+0x30}
      - {series: 'redis_allocator_resident_bytes{job="nuthatch-good", instance="full"}', values: 92+0x30}
      - {series: 'nuthatch_memory_process_limit_bytes{job="nuthatch-good", instance="full"}', values: 97+0x30}
      - {series: 'nuthatch_memory_limit_bytes{job="nuthatch-good", instance="full"}', values: 100+0x30}
      - {series: 'nuthatch_memory_limit_bytes{job="nuthatch-good", instance="a"}', values: 100+0x30}
      - {series: 'nuthatch_memory_limit_bytes{job="nuthatch-bad", instance="a"}', values: 100+0x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchResidentMemoryHigh
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, instance: a, severity: critical}
            exp_annotations:
              summary: Resident memory is over 90% of the limit at which the kernel kills the node.
  - interval: 1m
    input_series:
      - {series: 'nuthatch_standby_lag_seconds{job="nuthatch-good", instance="a"}', values: 0.1+0x30}
      - {series: 'nuthatch_standby_lag_seconds{job="nuthatch-bad", instance="a"}', values: 0+60x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchStandbyLag
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, instance: a, severity: warning}
            exp_annotations:
              summary: The standby is over 30 s behind its active cluster. See nuthatch standby status.
  - interval: 1m
    input_series:
      - {series: 'nuthatch_standby_incomplete_slots{job="nuthatch-good", instance="a"}', values: 0+0x30}
      - {series: 'nuthatch_standby_incomplete_slots{job="nuthatch-bad", instance="a"}', values: 9+0x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchStandbyIncomplete
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, instance: a, severity: warning}
            exp_annotations:
              summary: The standby has no complete copy of some slots, so a promotion would lose them.
  - interval: 1m
    input_series:
      - {series: 'nuthatch_standby_lost_slots{job="nuthatch-good", instance="a"}', values: 0+0x30}
      - {series: 'nuthatch_standby_lost_slots{job="nuthatch-bad", instance="a"}', values: 9+0x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchStandbyLostSlots
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, instance: a, severity: critical}
            exp_annotations:
              summary: The active cluster has lost keys that the standby still has. Those slots no longer follow.
  - interval: 1m
    input_series:
      - {series: 'nuthatch_standby_info{job="nuthatch-good", instance="a", role="active"}', values: 1+0x30}
      - {series: 'nuthatch_standby_info{job="nuthatch-bad", instance="a", role="fenced"}', values: 1+0x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchStandbyFenced
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, instance: a, role: fenced, severity: critical}
            exp_annotations:
              summary: The cluster neither takes writes nor follows its peer. See nuthatch standby status.
  - interval: 1m
    input_series:
      - {series: 'nuthatch_rollback_file_present{job="nuthatch-good", instance="a"}', values: 0+0x30}
      - {series: 'nuthatch_rollback_file_present{job="nuthatch-bad", instance="a"}', values: 1+0x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchDataRolledBack
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, instance: a, severity: critical}
            exp_annotations:
              summary: A shard has lost writes that this replica had. It saved them in a rollback file, which its log names.
  - interval: 1m
    input_series:
      - {series: 'nuthatch_import_halted{job="nuthatch-good", instance="a"}', values: 0+0x30}
      - {series: 'nuthatch_import_halted{job="nuthatch-bad", instance="a"}', values: 1+0x30}
    alert_rule_test:
      - eval_time: 30m
        alertname: NuthatchImportHalted
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, instance: a, severity: critical}
            exp_annotations:
              summary: An import has stopped and needs an operator. See import_link_error in INFO.
  - interval: 1m
    input_series:
      - {series: 'redis_keyspace_hits_total{job="nuthatch-good", instance="a"}', values: 0+9000x90}
      - {series: 'redis_keyspace_misses_total{job="nuthatch-good", instance="a"}', values: 0+1000x60 61500+1500x29}
      - {series: 'redis_keyspace_hits_total{job="nuthatch-bad", instance="a"}', values: 0+9000x90}
      - {series: 'redis_keyspace_misses_total{job="nuthatch-bad", instance="a"}', values: 0+1000x60 63000+3000x29}
    alert_rule_test:
      - eval_time: 90m
        alertname: NuthatchHitRatioFalling
        exp_alerts:
          - exp_labels: {job: nuthatch-bad, severity: warning}
            exp_annotations:
              summary: Far more reads miss than in the last hours. nuthatch insight shows which keys miss, and why.
  # 5% of the reads miss. A quarter of the memory misses too often, and node b of nuthatch-unsure does not vouch for half.
  - interval: 1m
    input_series:
      - {series: 'redis_keyspace_hits_total{job="nuthatch-sure", instance="a"}', values: 0+950x60}
      - {series: 'redis_keyspace_misses_total{job="nuthatch-sure", instance="a"}', values: 0+50x60}
      - {series: 'nuthatch_simulated_misses_total{job="nuthatch-sure", instance="a", memory="0.25"}', values: 0+150x60}
      - {series: 'nuthatch_simulated_misses_total{job="nuthatch-sure", instance="a", memory="0.5"}', values: 0+90x60}
      - {series: 'nuthatch_simulated_misses_total{job="nuthatch-sure", instance="a", memory="1"}', values: 0+50x60}
      - {series: 'nuthatch_sampled_misses_total{job="nuthatch-sure", instance="a", cause="new"}', values: 0+50x60}
      - {series: 'nuthatch_simulated_memory_bytes{job="nuthatch-sure", instance="a", memory="0.25"}', values: 250+0x60}
      - {series: 'nuthatch_simulated_memory_bytes{job="nuthatch-sure", instance="a", memory="0.5"}', values: 500+0x60}
      - {series: 'nuthatch_simulated_memory_bytes{job="nuthatch-sure", instance="a", memory="1"}', values: 1000+0x60}
      - {series: 'nuthatch_sampled_misses_total{job="nuthatch-sure", instance="b", cause="new"}', values: 0+50x60}
      - {series: 'nuthatch_simulated_memory_bytes{job="nuthatch-sure", instance="b", memory="0.25"}', values: 250+0x60}
      - {series: 'nuthatch_simulated_memory_bytes{job="nuthatch-sure", instance="b", memory="0.5"}', values: 500+0x60}
      - {series: 'nuthatch_simulated_memory_bytes{job="nuthatch-sure", instance="b", memory="1"}', values: 1000+0x60}
      - {series: 'redis_keyspace_hits_total{job="nuthatch-unsure", instance="a"}', values: 0+950x60}
      - {series: 'redis_keyspace_misses_total{job="nuthatch-unsure", instance="a"}', values: 0+50x60}
      - {series: 'nuthatch_simulated_misses_total{job="nuthatch-unsure", instance="a", memory="0.25"}', values: 0+150x60}
      - {series: 'nuthatch_simulated_misses_total{job="nuthatch-unsure", instance="a", memory="0.5"}', values: 0+90x60}
      - {series: 'nuthatch_simulated_misses_total{job="nuthatch-unsure", instance="a", memory="1"}', values: 0+50x60}
      - {series: 'nuthatch_sampled_misses_total{job="nuthatch-unsure", instance="a", cause="new"}', values: 0+50x60}
      - {series: 'nuthatch_simulated_memory_bytes{job="nuthatch-unsure", instance="a", memory="0.25"}', values: 250+0x60}
      - {series: 'nuthatch_simulated_memory_bytes{job="nuthatch-unsure", instance="a", memory="0.5"}', values: 500+0x60}
      - {series: 'nuthatch_simulated_memory_bytes{job="nuthatch-unsure", instance="a", memory="1"}', values: 1000+0x60}
      - {series: 'nuthatch_sampled_misses_total{job="nuthatch-unsure", instance="b", cause="new"}', values: 0+50x60}
      - {series: 'nuthatch_simulated_memory_bytes{job="nuthatch-unsure", instance="b", memory="1"}', values: 1000+0x60}
    promql_expr_test:
      - eval_time: 60m
        expr: job:nuthatch_memory_needed_bytes:min
        exp_samples:
          - {labels: 'job:nuthatch_memory_needed_bytes:min{job="nuthatch-sure"}', value: 1000}
          - {labels: 'job:nuthatch_memory_needed_bytes:min{job="nuthatch-unsure"}', value: 2000}
