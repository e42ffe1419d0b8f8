{{/*
Every value of the chart, because a template cannot read values.yaml. An empty map takes any keys.
Values that are newer than 0.1.4 repeat their defaults, which `helm upgrade --reuse-values` does not bring.
*/}}
{{- define "nuthatch.known" -}}
layout:
shards:
replicasPerShard:
image: { repository: null, tag: null, pullPolicy: null }
imagePullSecrets:
port:
proxyPort:
sentinelPort:
memcachedPort:
httpPort:
clusterDomain:
dnsCacheSeconds:
auth: { existingSecret: null, previousSecret: null }
tls: { secretName: null, caConfigMap: null, authClients: null }
config:
resources: { requests: null, limits: null, claims: null }
storage: { size: null, className: null }
spread:
requireZones:
preStopSeconds:
lastCopyWaitSeconds:
terminationGracePeriodSeconds:
podAnnotations:
nodeSelector:
tolerations:
affinity: {}
priorityClassName: ""
nameOverride: ""
fullnameOverride: ""
commonLabels: {}
podLabels: {}
podSecurityContext: {}
securityContext: {}
serviceAccount: { create: false, name: "", annotations: {} }
extraEnv: []
extraEnvFrom: []
extraVolumes: []
extraVolumeMounts: []
service: { type: ClusterIP, annotations: {}, loadBalancerSourceRanges: [] }
networkPolicy: { enabled: false, clients: [podSelector: {}], monitoring: [namespaceSelector: {}], peers: [] }
metrics:
  podMonitor: { enabled: false, labels: {}, interval: 30s, existingSecret: "" }
  prometheusRule: { enabled: false, labels: {} }
{{- if not .Chart.IsRoot }}
# The parent chart's own.
global:
enabled:
{{- end }}
{{- end -}}

{{/*
As JSON, the values that have a default above, and under `ignored` the paths of those that the chart cannot use.
Such a value may be meant to protect data or access, so it is an error unless it asks for nothing.
*/}}
{{- define "nuthatch.values" -}}
{{- $values := include "nuthatch.known" . | fromYaml -}}
{{- $ignored := dict -}}
{{- include "nuthatch.readValues" (dict "given" .Values "into" $values "path" "" "ignored" $ignored) -}}
{{- set $values "ignored" $ignored | toJson -}}
{{- end -}}

{{- define "nuthatch.readValues" -}}
{{- range $key, $value := .given -}}
  {{- $default := index $.into $key -}}
  {{- $path := print $.path $key -}}
  {{- $problem := "" -}}
  {{- if not (hasKey $.into $key) -}}
    {{- $problem = "unknown" -}}
  {{- else if or (kindIs "invalid" $default) (kindIs "invalid" $value) -}}
  {{- else if ne (kindOf $default) (kindOf $value) -}}
    {{- $problem = print "not a " (kindOf $default | replace "slice" "list") -}}
  {{- else if and (eq $path "metrics") (hasKey $value "enabled") (not $value.enabled) -}}
    {{- $_ := set $.ignored $path "enabled is false" -}}
  {{- else if and (kindIs "map" $default) $default -}}
    {{- include "nuthatch.readValues" (dict "given" $value "into" $default "path" (print $path ".") "ignored" $.ignored) -}}
  {{- else if and (has $path (list "podSecurityContext" "securityContext")) (hasKey $value "enabled") -}}
    {{- /* It was written for another chart, and Kubernetes may refuse its fields. */ -}}
    {{- $problem = "has the unknown field enabled" -}}
  {{- else -}}
    {{- $_ := set $.into $key $value -}}
  {{- end -}}
  {{- if and $problem (include "nuthatch.asks" (list $value)) -}}
    {{- fail (printf "the chart cannot use the value %s (%s); remove it, or see values.yaml for its counterpart" $path $problem) -}}
  {{- else if $problem -}}
    {{- $_ := set $.ignored $path $problem -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* Takes a list of one value. Empty if that is empty or false, is a map of such values, or has `enabled: false`. */}}
{{- define "nuthatch.asks" -}}
{{- $value := first . -}}
{{- if not (kindIs "map" $value) -}}
  {{- if $value }}yes{{ end -}}
{{- else if or (not (hasKey $value "enabled")) $value.enabled -}}
  {{- range $value }}{{ include "nuthatch.asks" (list .) }}{{ end -}}
{{- end -}}
{{- end -}}

{{/* Takes a list of two maps. The fields of the second replace those of the first, and null or "" removes one. */}}
{{- define "nuthatch.overlay" -}}
{{- $result := first . -}}
{{- range $key, $value := last . -}}
  {{- $_ := set $result $key $value -}}
  {{- if has (toJson $value) (list "null" `""`) }}{{ $_ := unset $result $key }}{{ end -}}
{{- end -}}
{{- toYaml $result -}}
{{- end -}}

{{/* Merges a list of maps of labels or annotations, which must be strings. The last one wins. */}}
{{- define "nuthatch.strings" -}}
{{- $result := dict -}}
{{- range . -}}
  {{- range $key, $value := . -}}
    {{- if not (kindIs "invalid" $value) }}{{ $_ := set $result $key (kindIs "string" $value | ternary $value (toJson $value)) }}{{ end -}}
  {{- end -}}
{{- end -}}
{{- toYaml $result -}}
{{- end -}}
