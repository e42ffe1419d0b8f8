# One replicated shard that behaves as a standalone server, for job queues and packaged software.
layout: single
shards: 1
replicasPerShard: 2
proxyPort: 6380
sentinelPort: 26379

# A queue must not lose jobs to eviction.
config:
  maxmemory-policy: noeviction
