{{- if lt (include "nuthatch.pods" . | int) 3 }}{{ fail "a cluster needs at least 3 pods; raise shards or replicasPerShard" }}{{ end }}
{{- $single := eq (.Values.layout | default "sharded") "single" }}
{{- if and $single (ne (int .Values.shards) 1) }}{{ fail "the single layout needs shards: 1; start from values-single.yaml" }}{{ end }}
{{- if and .Values.sentinelPort (not $single) (not .Values.proxyPort) }}{{ fail "sentinelPort needs layout: single, or proxyPort" }}{{ end }}
{{- $listeners := include "nuthatch.listeners" . | fromYaml }}
{{- /* helm upgrade --reuse-values brings no new defaults. */}}
{{- $values := .Values.AsMap }}
{{- $preStop := dig "preStopSeconds" 5 $values | int }}
{{- $lastCopyWait := dig "lastCopyWaitSeconds" 3600 $values | int }}
{{- $tls := .Values.tls.secretName }}
{{- $custom := include "nuthatch.values" . | fromJson }}
{{- include "nuthatch.claimNames" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "nuthatch.name" . | quote }}
  labels: {{- include "nuthatch.labels" . | nindent 4 }}
spec:
  replicas: {{ include "nuthatch.pods" . }}
  serviceName: {{ print (include "nuthatch.name" .) "-headless" | quote }}
  # No pod becomes ready before a majority runs. Updates then may not wait for other pods, so cluster-shutdown-wait does.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: {{- include "nuthatch.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "nuthatch.labelsWith" (list . $custom.podLabels) | nindent 8 }}
      annotations: {{- include "nuthatch.strings" (list .Values.podAnnotations) | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ add $preStop $lastCopyWait .Values.terminationGracePeriodSeconds }}
      imagePullSecrets: {{- toYaml .Values.imagePullSecrets | nindent 8 }}
      nodeSelector: {{- include "nuthatch.strings" (list .Values.nodeSelector) | nindent 8 }}
      tolerations: {{- toYaml .Values.tolerations | nindent 8 }}
      {{- if or $custom.serviceAccount.create $custom.serviceAccount.name }}
      serviceAccountName: {{ $custom.serviceAccount.name | default (include "nuthatch.name" .) | quote }}
      {{- end }}
      {{- with $custom.priorityClassName }}
      priorityClassName: {{ . | quote }}
      {{- end }}
      {{- $podSecurity := dict "runAsNonRoot" true "runAsUser" 10001 "runAsGroup" 10001 "fsGroup" 10001 "seccompProfile" (dict "type" "RuntimeDefault") }}
      securityContext: {{- include "nuthatch.overlay" (list $podSecurity $custom.podSecurityContext) | nindent 8 }}
      affinity: {{- include "nuthatch.overlay" (list (include "nuthatch.affinity" . | fromYaml) $custom.affinity) | nindent 8 }}
      {{- $spread := dict "kubernetes.io/hostname" .Values.spread }}
      {{- if .Values.requireZones }}{{ $_ := set $spread "topology.kubernetes.io/zone" "DoNotSchedule" }}{{ end }}
      topologySpreadConstraints:
        {{- range $key, $rule := $spread }}
        - topologyKey: {{ $key }}
          maxSkew: 1
          whenUnsatisfiable: {{ $rule | quote }}
          labelSelector:
            matchLabels: {{- include "nuthatch.selector" $ | nindent 14 }}
        {{- end }}
      containers:
        - name: nuthatch
          image: {{ printf "%v:%v" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy | quote }}
          {{- $options := dict
            "dir" "/data"
            "cluster-enabled" "yes"
            "join" (include "nuthatch.seeds" .)
            "cluster-announce-ip" "$(POD_IP)"
            "cluster-announce-hostname" (printf "$(POD_NAME).%s" (include "nuthatch.domain" .))
            "cluster-announce-machine" "$(MACHINE)"
            "cluster-shutdown-wait" $lastCopyWait
            "availability-zone" "$(ZONE)"
            "requirepass-file" "/etc/nuthatch/auth/password"
            "cluster-secret-file" "/etc/nuthatch/auth/cluster-secret"
            "port" .Values.port
            "http-port" .Values.httpPort
            "http-bind" "$(POD_IP) -127.0.0.1" }}
          {{- if .Values.auth.previousSecret }}
          {{- $_ := set $options "cluster-secret-alternate-file" "/etc/nuthatch/previous/cluster-secret" }}
          {{- end }}
          {{- if $single }}
          {{- $_ := set $options "cluster-layout" "single" }}
          {{- else }}
          {{- $_ := set $options "cluster-replicas" .Values.replicasPerShard }}
          {{- end }}
          {{- range $name, $port := $listeners }}
          {{- $_ := set $options (printf "%s%s-port" (empty $tls | ternary "" "tls-") $name) $port }}
          {{- end }}
          {{- if $tls }}
          {{- $options = mergeOverwrite $options (dict
            "port" "0"
            "tls-port" .Values.port
            "tls-cluster" "yes"
            "http-tls" "yes"
            "tls-auth-clients" .Values.tls.authClients
            "tls-cert-file" "/etc/nuthatch/tls/tls.crt"
            "tls-key-file" "/etc/nuthatch/tls/tls.key"
            "tls-ca-cert-file" (include "nuthatch.ca" .)
            "cluster-preferred-endpoint-type" "hostname") }}
          {{- end }}
          {{- range $name, $value := .Values.config }}
          {{- $_ := set $options $name $value }}
          {{- end }}
          args:
            - server
            {{- range $name, $value := $options }}
            - {{ print "--" $name | quote }}
            - {{ include "nuthatch.option" $value | quote }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: POD_IP
              valueFrom: { fieldRef: { fieldPath: status.podIP } }
            - name: MACHINE
              valueFrom: { fieldRef: { fieldPath: spec.nodeName } }
            # Empty unless Kubernetes copies the node's topology labels to its pods (PodTopologyLabelsAdmission).
            - name: ZONE
              valueFrom: { fieldRef: { fieldPath: "metadata.labels['topology.kubernetes.io/zone']" } }
            # For `kubectl exec POD -- nuthatch status`.
            - name: REDISCLI_AUTH
              valueFrom: { secretKeyRef: { name: {{ include "nuthatch.secret" . | quote }}, key: password } }
            {{- with $custom.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- with $custom.extraEnvFrom }}
          envFrom: {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - { name: redis, containerPort: {{ .Values.port }} }
            - { name: cluster, containerPort: {{ add .Values.port 10000 }} }
            - { name: http, containerPort: {{ .Values.httpPort }} }
            {{- range $name, $port := $listeners }}
            - { name: {{ $name }}, containerPort: {{ $port }} }
            {{- end }}
          lifecycle:
            preStop:
              exec: { command: [sleep, {{ $preStop | quote }}] }
          livenessProbe:
            httpGet: { path: /healthz/live, port: http, scheme: {{ if $tls }}HTTPS{{ else }}HTTP{{ end }} }
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: { path: /healthz/ready, port: http, scheme: {{ if $tls }}HTTPS{{ else }}HTTP{{ end }} }
            {{- if eq (get $options "cluster-preferred-endpoint-type") "hostname" }}
            # Older controllers ignore minReadySeconds under the Parallel policy.
            initialDelaySeconds: {{ dig "dnsCacheSeconds" 30 $values | add 5 }}
            {{- end }}
            periodSeconds: 2
            timeoutSeconds: 2
          resources: {{- include "nuthatch.resources" . | nindent 12 }}
          {{- $security := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) }}
          securityContext: {{- include "nuthatch.overlay" (list $security $custom.securityContext) | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /data }
            - { name: auth, mountPath: /etc/nuthatch/auth, readOnly: true }
            {{- if $tls }}
            - { name: tls, mountPath: /etc/nuthatch/tls, readOnly: true }
            {{- end }}
            {{- if .Values.tls.caConfigMap }}
            - { name: trust, mountPath: /etc/nuthatch/trust, readOnly: true }
            {{- end }}
            {{- if .Values.auth.previousSecret }}
            - { name: previous, mountPath: /etc/nuthatch/previous, readOnly: true }
            {{- end }}
            {{- with $custom.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - name: auth
          secret: { secretName: {{ include "nuthatch.secret" . | quote }} }
        {{- if $tls }}
        - name: tls
          secret: { secretName: {{ $tls | quote }} }
        {{- end }}
        {{- with .Values.tls.caConfigMap }}
        - name: trust
          configMap: { name: {{ . | quote }} }
        {{- end }}
        {{- with .Values.auth.previousSecret }}
        - name: previous
          secret: { secretName: {{ . | quote }} }
        {{- end }}
        {{- with $custom.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size | quote }}
