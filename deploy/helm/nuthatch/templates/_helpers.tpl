{{/* Short enough for the suffixes that services and StatefulSets add. */}}
{{- define "nuthatch.name" -}}
{{- ternary .Release.Name (printf "%s-nuthatch" .Release.Name) (contains "nuthatch" .Release.Name) | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{- define "nuthatch.selector" -}}
app.kubernetes.io/name: nuthatch
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "nuthatch.labels" -}}
{{ include "nuthatch.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}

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

{{/* YAML reads an unquoted yes as a Boolean, and Helm prints large numbers with an exponent. */}}
{{- define "nuthatch.option" -}}
{{- if kindIs "bool" . }}{{ ternary "yes" "no" . }}{{ else if kindIs "float64" . }}{{ int64 . }}{{ else }}{{ . }}{{ end -}}
{{- end -}}
