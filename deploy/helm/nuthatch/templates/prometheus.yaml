{{- $metrics := (include "nuthatch.values" . | fromJson).metrics }}
{{- $monitor := $metrics.podMonitor }}
{{- $name := include "nuthatch.name" . }}
{{- $job := printf "nuthatch/%s/%s" .Release.Namespace $name }}
{{- if $monitor.enabled }}
# Not a ServiceMonitor: a Service withdraws a deleted pod, which may serve for another hour.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name | quote }}
  labels: {{- include "nuthatch.labelsWith" (list . $monitor.labels) | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "nuthatch.selector" . | nindent 6 }}
  podMetricsEndpoints:
    - port: http
      path: /metrics
      interval: {{ $monitor.interval | quote }}
      basicAuth:
        username: { name: {{ $monitor.existingSecret | default (print $name "-metrics") | quote }}, key: username }
        password: { name: {{ $monitor.existingSecret | default (include "nuthatch.secret" .) | quote }}, key: password }
      relabelings:
        - { action: replace, targetLabel: job, replacement: {{ $job | quote }} }
        # A pod's address changes at each restart.
        - { action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name] }
      {{- with .Values.tls.secretName }}
      scheme: https
      tlsConfig:
        serverName: {{ printf "%s.%s.svc.%s" $name $.Release.Namespace $.Values.clusterDomain | quote }}
        ca:
          {{ empty $.Values.tls.caConfigMap | ternary "secret" "configMap" }}: { name: {{ $.Values.tls.caConfigMap | default . | quote }}, key: ca.crt }
        {{- if eq (include "nuthatch.option" $.Values.tls.authClients) "yes" }}
        cert:
          secret: { name: {{ . | quote }}, key: tls.crt }
        keySecret: { name: {{ . | quote }}, key: tls.key }
        {{- end }}
      {{- end }}
{{- if not $monitor.existingSecret }}
---
# A monitor reads even the user's name from a Secret, and the password's Secret is immutable.
apiVersion: v1
kind: Secret
metadata:
  name: {{ print $name "-metrics" | quote }}
  labels: {{- include "nuthatch.labels" . | nindent 4 }}
data:
  username: {{ b64enc "default" }}
{{- end }}
{{- end }}
{{- if $metrics.prometheusRule.enabled }}
{{- /* Limits every metric to this cluster's job, so that two clusters do not raise each other's alerts. */}}
{{- $alerts := .Files.Get "alerts.yml" | replace `{job=~".*nuthatch.*"}` "" | fromYaml }}
{{- range $alerts.groups }}
  {{- range .rules }}
    {{- $limited := regexReplaceAll `\b(up|nuthatch_\w+|redis_\w+)\b` .expr (printf `${1}{job=%q}` $job) }}
    {{- $_ := set . "expr" (replace "}{" "," $limited) }}
    {{- $_ := set .labels "namespace" $.Release.Namespace }}
  {{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name | quote }}
  labels: {{- include "nuthatch.labelsWith" (list . $metrics.prometheusRule.labels) | nindent 4 }}
spec: {{- toYaml $alerts | nindent 2 }}
{{- end }}
