{{- if not .Values.auth.existingSecret }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace (include "nuthatch.name" .) }}
{{- $old := $existing.data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "nuthatch.name" . | quote }}
  labels: {{- include "nuthatch.labels" . | nindent 4 }}
  annotations:
    # It must outlive the release as the volumes do, and survive being named in existingSecret or previousSecret.
    helm.sh/resource-policy: keep
{{- /* Kubernetes never removes this field, so adding it in an upgrade would make a rollback fail. */}}
{{- if or (not $existing) $existing.immutable }}
# An edit would reach only the pods that restart, and lock them out.
immutable: true
{{- end }}
data:
  {{- range list "password" "cluster-secret" }}
  {{ . }}: {{ get $old . | default (randAlphaNum 48 | b64enc) | quote }}
  {{- end }}
{{- end }}
