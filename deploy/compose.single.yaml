# A primary and 2 replicas that behave as one standalone server:
#
#   export NUTHATCH_PASSWORD=$(openssl rand -hex 32)
#   docker compose -f deploy/compose.single.yaml up --build --wait
#   docker compose -f deploy/compose.single.yaml exec node-1 nuthatch status localhost:6379
#
# Containers on this network connect to nuthatch:6380, a name for all running nodes, or ask the Sentinels at port 26379 of
# each node for mymaster. This host reaches only the proxy port of node-1, at 127.0.0.1:6380.
name: nuthatch-single

x-node: &node
  build:
    context: ..
    dockerfile: deploy/Dockerfile
  command: >-
    server --cluster-enabled yes --cluster-layout single --join node-1:6379,node-2:6379,node-3:6379
    --proxy-port 6380 --sentinel-port 26379
    --appendonly yes --memory-limit 640mb --http-port 8080 --http-bind 0.0.0.0
  networks:
    default:
      aliases: [nuthatch]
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

volumes:
  node-1:
  node-2:
  node-3:
