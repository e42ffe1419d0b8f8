# 3 primaries and 3 replicas from one command line:
#
#   export NUTHATCH_PASSWORD=$(openssl rand -hex 32)
#   docker compose -f deploy/compose.yaml up --build --wait
#   docker compose -f deploy/compose.yaml exec node-1 nuthatch status localhost:6379
#
# Redirections name the containers' addresses, so cluster clients must be on the same network. Plain clients use port
# 6380 of any node, or of this host. For job queues and Sentinel clients, see compose.single.yaml.
name: nuthatch

x-node: &node
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  command: >-
    server --cluster-enabled yes --cluster-replicas 1 --join node-1:6379,node-2:6379,node-3:6379 --proxy-port 6380
    --appendonly yes --memory-limit 640mb --maxmemory-policy allkeys-s3fifo --http-port 8080 --http-bind 0.0.0.0
  environment:
    NUTHATCH_REQUIREPASS: ${NUTHATCH_PASSWORD:?choose a password}
    REDISCLI_AUTH: ${NUTHATCH_PASSWORD:?choose a password}
  healthcheck:
    # Only this node's readiness: `nuthatch status` fails on every node while one is down.
    test: [CMD-SHELL, "redis-cli -h localhost -p 6379 info | grep -q ^node_readiness:ready"]
    interval: 5s
    timeout: 15s
    start_period: 60s
  restart: unless-stopped
  stop_grace_period: 60s

services:
  node-1:
    <<: *node
    volumes: ["node-1:/data"]
    # The console and the proxy port.
    ports: ["127.0.0.1:8080:8080", "127.0.0.1:6380:6380"]
  node-2:
    <<: *node
    volumes: ["node-2:/data"]
  node-3:
    <<: *node
    volumes: ["node-3:/data"]
  node-4:
    <<: *node
    volumes: ["node-4:/data"]
  node-5:
    <<: *node
    volumes: ["node-5:/data"]
  node-6:
    <<: *node
    volumes: ["node-6:/data"]

volumes:
  node-1:
  node-2:
  node-3:
  node-4:
  node-5:
  node-6:
