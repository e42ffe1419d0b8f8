{{- $account := (include "nuthatch.values" . | fromJson).serviceAccount }}
{{- if $account.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $account.name | default (include "nuthatch.name" .) | quote }}
  labels: {{- include "nuthatch.labels" . | nindent 4 }}
  annotations: {{- include "nuthatch.strings" (list $account.annotations) | nindent 4 }}
automountServiceAccountToken: false
{{- end }}
