# Gives each pod a name, by which the nodes find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "nuthatch.name" . }}-headless
  labels: {{- include "nuthatch.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "nuthatch.selector" . | nindent 4 }}
  ports:
    - { name: redis, port: {{ .Values.port }} }
    - { name: cluster, port: {{ add .Values.port 10000 }} }
    {{- range $name, $port := include "nuthatch.listeners" . | fromYaml }}
    - { name: {{ $name }}, port: {{ $port }} }
    {{- end }}
---
# Leads to any ready pod, which serves the slot map and the optional client ports.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "nuthatch.name" . }}
  labels: {{- include "nuthatch.labels" . | nindent 4 }}
spec:
  selector: {{- include "nuthatch.selector" . | nindent 4 }}
  ports:
    - { name: redis, port: {{ .Values.port }} }
    - { name: http, port: {{ .Values.httpPort }} }
    {{- range $name, $port := include "nuthatch.listeners" . | fromYaml }}
    - { name: {{ $name }}, port: {{ $port }} }
    {{- end }}
