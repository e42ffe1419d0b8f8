{{- $policy := (include "nuthatch.values" . | fromJson).networkPolicy }}
{{- if $policy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "nuthatch.name" . | quote }}
  labels: {{- include "nuthatch.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "nuthatch.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "nuthatch.selector" . | nindent 14 }}
        {{- with $policy.peers }}{{ toYaml . | nindent 8 }}{{ end }}
    {{- /* A rule with an empty list would admit every source. */}}
    {{- with $policy.clients }}
    - from: {{- toYaml . | nindent 8 }}
      ports:
        - port: {{ $.Values.port }}
        {{- range include "nuthatch.listeners" $ | fromYaml }}
        - port: {{ . }}
        {{- end }}
    {{- end }}
    {{- with $policy.monitoring }}
    - from: {{- toYaml . | nindent 8 }}
      ports:
        - port: {{ $.Values.httpPort }}
    {{- end }}
{{- end }}
