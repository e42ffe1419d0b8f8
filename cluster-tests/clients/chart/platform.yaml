# Every value that is newer than 0.1.4.
nameOverride: store
fullnameOverride: sessions
commonLabels: { cost-centre: 4711000, app.kubernetes.io/instance: other }
podLabels: { team: shop, audited: true, app.kubernetes.io/name: other }
podSecurityContext: { runAsUser: "", runAsGroup: null, fsGroup: 1000660000 }
securityContext: { readOnlyRootFilesystem: false }
serviceAccount: { create: true, name: backups, annotations: { role: writer } }
priorityClassName: urgent
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms:
        - matchExpressions: [{ key: pool, operator: Exists }]
extraEnv: [{ name: REGION, value: north }]
extraEnvFrom: [secretRef: { name: bucket }]
extraVolumes: [{ name: scratch, emptyDir: {} }]
extraVolumeMounts: [{ name: scratch, mountPath: /tmp }]
service: { type: LoadBalancer, annotations: { internal: true }, loadBalancerSourceRanges: [192.0.2.0/24] }
networkPolicy:
  enabled: true
  clients: [podSelector: { matchLabels: { role: client } }]
  monitoring: []
  peers: [podSelector: { matchLabels: { role: sidecar } }]
metrics:
  podMonitor: { enabled: true, labels: { release: prometheus }, interval: 10s, existingSecret: "" }
  prometheusRule: { enabled: true, labels: { release: prometheus } }
