# Alert and recording rules for Nuthatch. The name of the scrape job must contain "nuthatch"; use one job for each cluster.
groups:
  - name: nuthatch
    rules:
      - alert: NuthatchDown
        expr: up{job=~".*nuthatch.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The node does not answer scrapes.
      # A pod without an address is no target, so its `up` is missing instead of 0.
      - alert: NuthatchAbsent
        expr: |
          (count by (job) (last_over_time(up{job=~".*nuthatch.*"}[1d])) unless count by (job) (up))
            or absent_over_time(up{job=~".*nuthatch.*"}[1d])
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Prometheus finds no node of this cluster. Check for pods that cannot be scheduled.
      - alert: NuthatchNodeFailed
        expr: max by (job) (nuthatch_nodes_failed) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The cluster has declared a member failed. Start it, or run nuthatch remove.
      - alert: NuthatchNotReady
        expr: nuthatch_ready == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The node is not ready. /healthz/ready gives the reason.
      - alert: NuthatchSlotsUnserved
        expr: max by (job) (redis_cluster_slots_fail{job=~".*nuthatch.*"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Some slots have no running primary. Run nuthatch doctor.
      - alert: NuthatchShardOffline
        expr: max by (job) (nuthatch_shards_offline) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A shard has lost its last current copy and needs an operator.
      - alert: NuthatchNoRaftLeader
        expr: nuthatch_raft_has_leader == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The node hears of no Raft leader, so it cannot take part in a failover.
      - alert: NuthatchFrequentElections
        expr: max by (job) (changes(nuthatch_raft_term[15m])) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Raft leaders change often. Check the network and the disks of the voters.
      - alert: NuthatchFailover
        expr: max by (job) (increase(nuthatch_failovers_total[10m])) > 0
        labels: {severity: info}
        annotations:
          summary: A shard has changed its primary.
      - alert: NuthatchReplicaOutOfSync
        expr: nuthatch_shard_in_sync_members < nuthatch_shard_members and nuthatch_shard_is_primary == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: A replica of this primary is not in sync and cannot be promoted.
      - alert: NuthatchReplicaLag
        expr: nuthatch_replica_lag_bytes > 16 * 1024 * 1024
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A replica is more than 16 MiB behind this primary.
      - alert: NuthatchMigrationFailing
        expr: max by (job) (nuthatch_migrations_interrupted) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Migrations keep failing. CLUSTER GETSLOTMIGRATIONS gives the reasons.
      - alert: NuthatchPersistenceFailing
        expr: |
          redis_aof_last_write_status{job=~".*nuthatch.*"} == 0
            or redis_aof_last_bgrewrite_status{job=~".*nuthatch.*"} == 0
            or redis_rdb_last_bgsave_status{job=~".*nuthatch.*"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The node cannot write to its disk and may refuse writes.
      - alert: NuthatchMemoryNearlyFull
        expr: |
          (nuthatch_memory_data_bytes / (nuthatch_memory_data_limit_bytes > 0)
            or redis_memory_used_bytes{job=~".*nuthatch.*"} / (redis_memory_max_bytes > 0)) > 0.9
            and on (job, instance) redis_instance_info{maxmemory_policy="noeviction"}
            unless on (job, instance) nuthatch_db_evicted_keys_total > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The node uses over 90% of its memory limit and evicts nothing, so writes will soon fail.
      - alert: NuthatchResidentMemoryHigh
        # A full cache is near its container's limit, and memory-limit keeps it below. The kernel can reclaim the code.
        expr: |
          redis_memory_used_rss_bytes / nuthatch_memory_limit_bytes > 0.9
            unless (redis_allocator_resident_bytes <= nuthatch_memory_process_limit_bytes
              and nuthatch_memory_process_limit_bytes < nuthatch_memory_limit_bytes)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Resident memory is over 90% of the limit at which the kernel kills the node.
      - alert: NuthatchTooManyClients
        expr: redis_connected_clients{job=~".*nuthatch.*"} / redis_max_clients > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The node has over 90% of maxclients.
      - alert: NuthatchExpiryLag
        expr: nuthatch_expiry_lag_seconds > 10
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Expired keys are removed late and keep their memory.
      - alert: NuthatchStalls
        expr: increase(nuthatch_stalled_seconds_total[5m]) > 3
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Threads stall for over 3 s in 5 minutes. Run nuthatch doctor.
      - alert: NuthatchCertificateExpiring
        expr: nuthatch_tls_certificate_expires_in_seconds < 7 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: A TLS certificate expires within 7 days.
      - alert: NuthatchCertificateReloadFailing
        expr: nuthatch_tls_last_reload_status == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The TLS files on disk are invalid. The node keeps the previous ones until it restarts.
      - alert: NuthatchDataRolledBack
        expr: nuthatch_rollback_file_present > 0
        labels: {severity: critical}
        annotations:
          summary: A shard has lost writes that this replica had. It saved them in a rollback file, which its log names.
      - alert: NuthatchImportHalted
        expr: nuthatch_import_halted > 0
        labels: {severity: critical}
        annotations:
          summary: An import has stopped and needs an operator. See import_link_error in INFO.
      - alert: NuthatchStandbyLag
        expr: nuthatch_standby_lag_seconds > 30
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The standby is over 30 s behind its active cluster. See nuthatch standby status.
      - alert: NuthatchStandbyIncomplete
        expr: nuthatch_standby_incomplete_slots > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The standby has no complete copy of some slots, so a promotion would lose them.
      - alert: NuthatchStandbyLostSlots
        expr: nuthatch_standby_lost_slots > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The active cluster has lost keys that the standby still has. Those slots no longer follow.
      - alert: NuthatchStandbyFenced
        expr: nuthatch_standby_info{role=~"fenced|demoting"}
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The cluster neither takes writes nor follows its peer. See nuthatch standby status.
      # The share of misses is half again as high as in the last hours, and 3 points more.
      - alert: NuthatchHitRatioFalling
        expr: |
          sum by (job) (rate(redis_keyspace_misses_total{job=~".*nuthatch.*"}[15m]))
            / sum by (job) (rate(redis_keyspace_hits_total[15m]) + rate(redis_keyspace_misses_total[15m]))
          > 0.03 + 1.5 * sum by (job) (rate(redis_keyspace_misses_total{job=~".*nuthatch.*"}[6h] offset 30m))
            / sum by (job) (rate(redis_keyspace_hits_total[6h] offset 30m) + rate(redis_keyspace_misses_total[6h] offset 30m))
          and sum by (job) (rate(redis_keyspace_misses_total[15m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Far more reads miss than in the last hours. nuthatch insight shows which keys miss, and why.
      # For an autoscaler: the least memory, on all primaries together, at which at most 10% of the reads would miss.
      # Absent if no size from a quarter to four times the memory is known to reach that. Change 0.1 to your budget.
      - record: job:nuthatch_memory_needed_bytes:min
        expr: |
          min by (job) (
            sum by (job, memory) (nuthatch_simulated_memory_bytes)
            and count by (job, memory) (nuthatch_simulated_memory_bytes)
              == on (job) group_left () count by (job) (nuthatch_sampled_misses_total{cause="new"})
            and sum by (job, memory) (rate(nuthatch_simulated_misses_total[1h]))
              / on (job) group_left () sum by (job) (rate(nuthatch_simulated_misses_total{memory="1"}[1h]))
              * on (job) group_left () sum by (job) (rate(redis_keyspace_misses_total[1h]))
              / on (job) group_left () sum by (job) (rate(redis_keyspace_hits_total[1h]) + rate(redis_keyspace_misses_total[1h]))
              <= 0.1
          )
        labels: {}
