# Gives each pod a name, by which the nodes find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ print (include "nuthatch.name" .) "-headless" | quote }}
  labels: {{- include "nuthatch.labels" . | nindent 4 }}
  annotations:
    nuthatch/chart: {{ .Chart.Name | quote }}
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
  name: {{ include "nuthatch.name" . | quote }}
  labels: {{- include "nuthatch.labels" . | nindent 4 }}
  {{- $service := (include "nuthatch.values" . | fromJson).service }}
  {{- with $service.annotations }}
  annotations: {{- include "nuthatch.strings" (list .) | nindent 4 }}
  {{- end }}
spec:
  {{- /* Naming the default would undo a type that was patched into a Service of 0.1.4. */}}
  {{- if ne $service.type "ClusterIP" }}
  type: {{ $service.type | quote }}
  {{- end }}
  {{- if and (eq $service.type "LoadBalancer") $service.loadBalancerSourceRanges }}
  loadBalancerSourceRanges: {{- toYaml $service.loadBalancerSourceRanges | nindent 4 }}
  {{- end }}
  selector: {{- include "nuthatch.selector" . | nindent 4 }}
  ports:
    - { name: redis, port: {{ .Values.port }} }
    - { name: http, port: {{ .Values.httpPort }} }
    {{- range $name, $port := include "nuthatch.listeners" . | fromYaml }}
    - { name: {{ $name }}, port: {{ $port }} }
    {{- end }}
