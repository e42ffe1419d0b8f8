# sharded, or single for one shard that behaves as a standalone server; see values-single.yaml.
layout: sharded

# The cluster has shards x (1 + replicasPerShard) pods, and needs at least 3 to fail over.
# Before lowering either number, run `nuthatch remove` for the pods with the highest ordinals; see docs/guides/KUBERNETES.md.
shards: 3
replicasPerShard: 1

image:
  # Build it from deploy/Dockerfile and push it to your registry.
  repository: nuthatch
  # Empty: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The client port. Nodes reach each other at this port + 10000.
port: 6379
# For clients without cluster support: every pod acts as a standalone primary here. 0: none.
proxyPort: 0
# For Sentinel clients, which ask for config.sentinel-master-name, by default mymaster. 0: none.
sentinelPort: 0
# For Memcached clients, usually 11211. Those that cannot log in need config.memcached-user. 0: none.
memcachedPort: 0
# Probes, metrics and the console.
httpPort: 8080
clusterDomain: cluster.local
# When clients are given host names, as with TLS, a new pod stays unready until its old address has left DNS caches.
dnsCacheSeconds: 30

auth:
  # A Secret with the keys `password` and `cluster-secret`. Empty: the chart generates one at the first install.
  # Tools that run `helm template`, such as Argo CD, would generate a new one each time, so they need this.
  # Nodes read it only at startup, so rotate to a Secret of another name instead of editing it.
  existingSecret: ""
  # During a rotation, the former Secret. Nodes also accept its cluster-secret.
  previousSecret: ""

tls:
  # A Secret with tls.crt, tls.key and ca.crt, as cert-manager writes it. It turns on TLS for all ports.
  # The certificate needs the usages server auth and client auth, and the names *.RELEASE-nuthatch-headless.NAMESPACE.svc.DOMAIN
  # and RELEASE-nuthatch.NAMESPACE.svc.DOMAIN.
  secretName: ""
  # A ConfigMap whose ca.crt holds the trusted CAs, instead of the Secret's. Replacing a CA needs it.
  caConfigMap: ""
  # Whether clients must present a certificate.
  authClients: false

# Options of `nuthatch server`.
config:
  appendonly: "yes"
  maxmemory-policy: allkeys-s3fifo
  log-format: json
  # Pods that share a machine stall for longer than the server's default of 500 ms.
  cluster-failover-timeout: "2000"

# A node fills its container's memory limit, and stays within it. The memory request follows the limit.
resources:
  requests:
    cpu: 500m
  limits:
    memory: 1536Mi

# The volume holds the node's identity, so it is needed even without appendonly.
storage:
  # 4 times the memory limit or more. An upgrade alone cannot change it; see docs/guides/KUBERNETES.md.
  size: 8Gi
  # Empty: the default class.
  className: ""

# DoNotSchedule makes an even spread over machines mandatory.
spread: ScheduleAnyway
# Pods prefer different zones. This makes an even spread mandatory, and excludes machines without a zone label.
requireZones: false

# A deleted pod keeps serving: first while Services withdraw it, then while it has a shard's last copy or a needed vote.
# Services do not wait for the probe. For a balancer that does, set config.proxy-drain-delay to its detection time.
preStopSeconds: 5
lastCopyWaitSeconds: 3600
# Time to hand over and save after that.
terminationGracePeriodSeconds: 120
podAnnotations: {}
nodeSelector: {}
tolerations: []
# A podAntiAffinity replaces the chart's preference for different zones.
affinity: {}
priorityClassName: ""

# Objects are called RELEASE-NAME, where NAME is nameOverride, the chart's alias or nuthatch. fullnameOverride replaces all of that.
# Choose both at the first install; see docs/reference/CHART.md.
nameOverride: ""
fullnameOverride: ""
# For the pods and all other objects but the volume claims, whose template Kubernetes cannot change.
commonLabels: {}
podLabels: {}

# In both contexts, a field replaces the chart's, and "" removes it.
# The chart sets runAsNonRoot, the runtime's seccompProfile, and 10001 as runAsUser, runAsGroup and fsGroup.
podSecurityContext: {}
# The container's. The chart sets readOnlyRootFilesystem, turns off allowPrivilegeEscalation and drops all capabilities.
securityContext: {}

# Nodes never call the Kubernetes API, so no token is mounted.
serviceAccount:
  create: false
  # Empty: the name of the other objects with `create`, and otherwise the namespace's default account.
  name: ""
  annotations: {}

# Lists in Kubernetes's own format. An option under `config` can refer to a variable as $(NAME).
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []

service:
  # Clients outside Kubernetes need proxyPort or memcachedPort, because redirections name pods.
  type: ClusterIP
  annotations: {}
  loadBalancerSourceRanges: []

# Limits incoming connections. Each list is the `from` of a rule, but an empty one admits nothing.
networkPolicy:
  enabled: false
  # To port, proxyPort, sentinelPort and memcachedPort. By default, the pods of this namespace.
  clients:
    - podSelector: {}
  # To httpPort. By default, the pods of all namespaces.
  monitoring:
    - namespaceSelector: {}
  # To all ports, like the cluster's own pods. Proxy-only sidecars need this.
  peers: []

# Objects for the Prometheus Operator, with the labels by which your Prometheus selects them.
metrics:
  podMonitor:
    enabled: false
    labels: {}
    interval: 30s
    # A Secret with the `username` and `password` of a user that has +info. Empty: the default user.
    existingSecret: ""
  # The rules of alerts.yml, for the monitor's job: nuthatch/NAMESPACE/NAME.
  prometheusRule:
    enabled: false
    labels: {}
