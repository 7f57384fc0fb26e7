{{- define "shardwell.name" -}}
{{- default .Chart.Name .Values.nameOverride | trunc 52 | trimSuffix "-" }}
{{- end }}

{{/* The base name of all objects, truncated to leave room for suffixes. */}}
{{- define "shardwell.fullname" -}}
{{- if .Values.fullnameOverride }}
{{- .Values.fullnameOverride | trunc 52 | trimSuffix "-" }}
{{- else if contains (include "shardwell.name" .) .Release.Name }}
{{- .Release.Name | trunc 52 | trimSuffix "-" }}
{{- else }}
{{- printf "%s-%s" .Release.Name (include "shardwell.name" .) | trunc 52 | trimSuffix "-" }}
{{- end }}
{{- end }}

{{- define "shardwell.selector" -}}
app.kubernetes.io/name: {{ include "shardwell.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "shardwell.labels" -}}
{{ include "shardwell.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version }}
{{- end }}

{{/* The next three templates are indented for the metadata of a Pod template. */}}
{{- define "shardwell.podLabels" }}
{{- range list "app.kubernetes.io/name" "app.kubernetes.io/instance" "app.kubernetes.io/component" "shardwell.io/pool" }}
{{- if hasKey (default dict $.Values.podLabels) . }}
{{- fail (printf "podLabels: the chart selects its Pods by %s: remove that label" .) }}
{{- end }}
{{- end }}
{{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}

{{- define "shardwell.podAnnotations" }}
{{- if hasKey (default dict .Values.podAnnotations) "checksum/config" }}
{{- fail "podAnnotations: the chart sets checksum/config: use another name" }}
{{- end }}
{{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}

{{- define "shardwell.nodePodAnnotations" }}
        {{- if not (hasKey (default dict .Values.podAnnotations) "cluster-autoscaler.kubernetes.io/enable-ds-eviction") }}
        # This Pod must outlast the Pods that use the node's volumes.
        cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false"
        {{- end }}
        {{- include "shardwell.podAnnotations" . }}
{{- end }}

{{- define "shardwell.image" -}}
{{- if .Values.image.digest -}}
{{ .Values.image.repository }}@{{ .Values.image.digest }}
{{- else -}}
{{ .Values.image.repository }}:{{ default .Chart.AppVersion .Values.image.tag }}
{{- end }}
{{- end }}

{{/*
The keeper's image. Upgrades do not replace keeper Pods, so "helm upgrade --wait" would time out if
their template changed. Keep the installed image if it works and is from the same repository.
*/}}
{{- define "shardwell.keeperImage" -}}
{{- $installed := lookup "apps/v1" "DaemonSet" .Release.Namespace (printf "%s-keeper" (include "shardwell.fullname" .)) -}}
{{- $running := "" -}}
{{- if and (eq .Values.keeper.mode "DaemonSet") (dig "status" "numberReady" 0 $installed) -}}
{{- $running = (first $installed.spec.template.spec.containers).image -}}
{{- end -}}
{{- if .Values.keeper.tag -}}
{{ .Values.image.repository }}:{{ .Values.keeper.tag }}
{{- else if regexMatch (printf "^%s[:@]" (regexQuoteMeta .Values.image.repository)) $running -}}
{{ $running }}
{{- else -}}
{{ include "shardwell.image" . }}
{{- end }}
{{- end }}

{{/* The value is missing after "helm upgrade --reuse-values" from a chart that did not have it. */}}
{{- define "shardwell.createsServiceAccount" -}}
{{- if dig "create" true .Values.serviceAccount }}true{{ end }}
{{- end }}

{{- define "shardwell.serviceAccount" -}}
{{- if include "shardwell.createsServiceAccount" . -}}
{{ default (include "shardwell.fullname" .) .Values.serviceAccount.name }}
{{- else -}}
{{ default "default" .Values.serviceAccount.name }}
{{- end }}
{{- end }}

{{- define "shardwell.keyring" -}}
{{ default (printf "%s-keyring" (include "shardwell.fullname" .)) .Values.keyring.existingSecret }}
{{- end }}

{{- define "shardwell.controller" -}}
{{ include "shardwell.fullname" . }}-controller
{{- end }}

{{/* The namespace of the volume and snapshot records. */}}
{{- define "shardwell.records" -}}
{{ include "shardwell.fullname" . }}-records
{{- end }}

{{- define "shardwell.seeds" -}}
{{ include "shardwell.fullname" . }}-seeds
{{- end }}

{{/* Whether the init container that reads the node's labels is needed. */}}
{{- define "shardwell.readsLabels" -}}
{{- if or .Values.topology.zoneLabel .Values.topology.rackLabel }}true{{ end }}
{{- end }}

{{/* The volume mount of the API server token. */}}
{{- define "shardwell.tokenMount" -}}
- name: api-token
  mountPath: /var/run/secrets/kubernetes.io/serviceaccount
  readOnly: true
{{- end }}

{{/* The host directory for the files that are being written, or nothing if they are in the cache. */}}
{{- define "shardwell.stagingDir" -}}
{{ get .Values.config "stagingDir" | default (ternary "/var/lib/shardwell/staging" "" (empty .Values.cache)) }}
{{- end }}

{{/* The path of an element of origin.dirs. */}}
{{- define "shardwell.originPath" -}}
{{ if kindIs "map" . }}{{ .path }}{{ else }}{{ . }}{{ end }}
{{- end }}

{{/*
The update strategy of a pool. Kubernetes counts the Pod of a NotReady node as unavailable for as long as the
Node exists, so a single one would stop the rollout of up to ten nodes. If the installed DaemonSet has no
allowance left, add the number of NotReady nodes. Pods that fail on Ready nodes still stop a rollout.
*/}}
{{- define "shardwell.updateStrategy" -}}
{{- $strategy := deepCopy .Values.updateStrategy }}
{{- /* Helm merges the default rollingUpdate into any strategy. */}}
{{- if eq $strategy.type "OnDelete" }}{{ $_ := unset $strategy "rollingUpdate" }}{{ end }}
{{- $rolling := get $strategy "rollingUpdate" | default dict }}
{{- $setting := get $rolling "maxUnavailable" | default 1 | toString }}
{{- $installed := lookup "apps/v1" "DaemonSet" .Release.Namespace (include "shardwell.poolName" .) }}
{{- $unavailable := dig "status" "numberUnavailable" 0 $installed | int }}
{{- $allowed := trimSuffix "%" $setting | int }}
{{- if hasSuffix "%" $setting }}
{{- $allowed = div (add (mul $allowed (dig "status" "desiredNumberScheduled" 0 $installed)) 99) 100 }}
{{- end }}
{{- if and $rolling $unavailable (ge $unavailable $allowed) }}
{{- $notReady := 0 }}
{{- range get (lookup "v1" "Node" "" "") "items" | default list }}
{{- range dig "status" "conditions" list . }}
{{- if and (eq .type "Ready") (ne .status "True") }}{{ $notReady = add1 $notReady }}{{ end }}
{{- end }}
{{- end }}
{{- if $notReady }}{{ $_ := set $rolling "maxUnavailable" (add $allowed (min $notReady $unavailable)) }}{{ end }}
{{- end }}
{{- toYaml $strategy }}
{{- end }}
