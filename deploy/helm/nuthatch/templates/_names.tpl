{{/*
As JSON, the objects' name and the selector's application. Under an alias, .Chart.Name is that alias.
A name is short enough for the suffixes that Services and StatefulSets add.

0.1.4 ignored aliases and overrides. A release that has the default names keeps them, because others would start an empty cluster.
The headless Service shows that: the StatefulSet is absent while volumes are resized.
*/}}
{{- define "nuthatch.identity" -}}
{{- if not .nuthatchIdentity -}}
  {{- $values := include "nuthatch.values" . | fromJson -}}
  {{- $release := .Release.Name -}}
  {{- $default := ternary $release (print $release "-nuthatch") (contains "nuthatch" $release) | trunc 52 | trimSuffix "-" -}}
  {{- $app := $values.nameOverride | default .Chart.Name | lower | replace "_" "-" | trunc 52 | trimSuffix "-" -}}
  {{- $name := $values.fullnameOverride | default (eq $app "nuthatch" | ternary $default (print $release "-" $app)) -}}
  {{- $identity := dict "name" ($name | trunc 52 | trimSuffix "-") "app" $app -}}
  {{- $service := lookup "v1" "Service" .Release.Namespace (print $default "-headless") -}}
  {{- $selector := dig "spec" "selector" dict $service -}}
  {{- $owner := dig "metadata" "annotations" "nuthatch/chart" .Chart.Name $service -}}
  {{- if and (eq (get $selector "app.kubernetes.io/instance") $release) (eq $owner .Chart.Name) -}}
    {{- $existing := dict "name" $default "app" (get $selector "app.kubernetes.io/name") -}}
    {{- $identity = set $existing "kept" (not (deepEqual $existing $identity)) -}}
  {{- end -}}
  {{- /* Saves a request to the API server for each later use. */ -}}
  {{- $_ := set . "nuthatchIdentity" $identity -}}
{{- end -}}
{{- toJson .nuthatchIdentity -}}
{{- end -}}

{{/* Helm would let one cluster overwrite another. All subcharts share .Release, so each records its names there. */}}
{{- define "nuthatch.claimNames" -}}
{{- range $kind, $name := omit (include "nuthatch.identity" . | fromJson) "kept" -}}
  {{- $key := printf "nuthatch %s %s" $kind $name -}}
  {{- if hasKey $.Release $key -}}
    {{- $remedy := "Give each its own nameOverride and fullnameOverride. For a release of 0.1.4 or earlier, upgrade first, and add the alias afterwards" -}}
    {{- fail (printf "%s and %s would both be called %s. %s" $.Chart.Name (get $.Release $key) $name $remedy) -}}
  {{- end -}}
  {{- $_ := set $.Release $key $.Chart.Name -}}
{{- end -}}
{{- end -}}

{{- define "nuthatch.name" -}}
{{- (include "nuthatch.identity" . | fromJson).name -}}
{{- end -}}

{{- define "nuthatch.selector" -}}
app.kubernetes.io/name: {{ (include "nuthatch.identity" . | fromJson).app | quote }}
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* Takes a list of the context and one object's own labels. No label can replace the selector's. */}}
{{- define "nuthatch.labelsWith" -}}
{{- $root := first . -}}
{{- $standard := dict "app.kubernetes.io/version" $root.Chart.AppVersion "app.kubernetes.io/managed-by" $root.Release.Service -}}
{{- $common := (include "nuthatch.values" $root | fromJson).commonLabels -}}
{{- include "nuthatch.strings" (list $standard $common (last .) (include "nuthatch.selector" $root | fromYaml)) -}}
{{- end -}}

{{- define "nuthatch.labels" -}}
{{- include "nuthatch.labelsWith" (list . dict) -}}
{{- end -}}
