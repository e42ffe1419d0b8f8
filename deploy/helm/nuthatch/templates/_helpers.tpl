{{- define "nuthatch.pods" -}}
{{- mul .Values.shards (add1 .Values.replicasPerShard) -}}
{{- end -}}

{{- define "nuthatch.domain" -}}
{{- printf "%s-headless.%s.svc.%s" (include "nuthatch.name" .) .Release.Namespace .Values.clusterDomain -}}
{{- end -}}

{{/* The first three pods, so that scaling changes no command line and restarts nothing. */}}
{{- define "nuthatch.seeds" -}}
{{- range $n := until (min 3 (include "nuthatch.pods" .) | int) -}}
{{- if $n }},{{ end -}}
{{- printf "%s-%d.%s:%d" (include "nuthatch.name" $) $n (include "nuthatch.domain" $) (int $.Values.port) -}}
{{- end -}}
{{- end -}}

{{/* The optional client ports that are on, as a YAML map. */}}
{{- define "nuthatch.listeners" -}}
{{ with .Values.proxyPort }}proxy: {{ . }}{{ end }}
{{ with .Values.sentinelPort }}sentinel: {{ . }}{{ end }}
{{ with .Values.memcachedPort }}memcached: {{ . }}{{ end }}
{{- end -}}

{{- define "nuthatch.ca" -}}
/etc/nuthatch/{{ if .Values.tls.caConfigMap }}trust{{ else }}tls{{ end }}/ca.crt
{{- end -}}

{{- define "nuthatch.secret" -}}
{{- .Values.auth.existingSecret | default (include "nuthatch.name" .) -}}
{{- end -}}

{{/* Kubernetes would default the request too, but only in the pods, and policy checkers read the StatefulSet. */}}
{{- define "nuthatch.resources" -}}
{{- $resources := .Values.resources | default dict | deepCopy -}}
{{- /* Without a limit, the request is the default limit. */ -}}
{{- with ($resources.limits).memory | default (ternary "1536Mi" "" (kindIs "map" .Values.resources)) -}}
{{- $_ := set $resources "requests" (merge ($resources.requests | default dict) (dict "memory" .)) -}}
{{- end -}}
{{- toYaml $resources -}}
{{- end -}}

{{/* A spread constraint on zones would make the scheduler skip machines without that label, for both constraints. */}}
{{- define "nuthatch.affinity" -}}
podAntiAffinity:
  preferredDuringSchedulingIgnoredDuringExecution:
    - weight: 100
      podAffinityTerm:
        topologyKey: topology.kubernetes.io/zone
        labelSelector:
          matchLabels: {{- include "nuthatch.selector" . | nindent 12 }}
{{- end -}}

{{/* YAML reads an unquoted yes as a Boolean, and Helm prints large numbers with an exponent. */}}
{{- define "nuthatch.option" -}}
{{- if kindIs "bool" . }}{{ ternary "yes" "no" . }}{{ else if kindIs "float64" . }}{{ int64 . }}{{ else }}{{ . }}{{ end -}}
{{- end -}}
