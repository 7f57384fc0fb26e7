{{- include "shardwell.eachPool" (dict "root" . "name" "shardwell.configMap") }}
{{- if and .Values.pools .Values.controller.enabled }}
---
# For the controller.
{{ include "shardwell.configMap" (dict "Values" .Values "Release" .Release "Chart" .Chart "pool" "") }}
{{- end }}

{{- define "shardwell.nodeConfig" -}}
# config
{{- $endpoints := list }}
{{- range index .Values.csi.config "allowEndpoint" }}
{{- if not (contains "*" .) }}{{ $endpoints = append $endpoints . }}{{ end }}
{{- end }}
{{- if and $endpoints (not (hasKey .Values.config "tenantEndpoint")) }}
tenantEndpoint: {{ toJson $endpoints }}
{{- end }}
{{- with .Values.config }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* The options of the daemon and the driver, without the tenant policy, which the driver reloads. */}}
{{- define "shardwell.startupConfig" -}}
{{ include "shardwell.nodeConfig" . }}
{{ omit .Values.csi.config "allowNodeIdentity" "allowNodeWrites" "allowWritable" "allowCustomCa" "allowEndpoint"
  "authSources" "tokenAudience" "stsEndpoint" | toYaml }}
{{- end }}

{{- define "shardwell.configMap" -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "shardwell.poolName" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "shardwell.labels" . | nindent 4 }}
data:
  node.yaml: |
    {{- include "shardwell.nodeConfig" . | nindent 4 }}
  csi.yaml: |
    # csi.config
    {{- with .Values.origin.endpoint }}
    # Volumes may always name the daemon's endpoint.
    endpoint: {{ . }}
    {{- end }}
    {{- with pick .Values.config "gcsEndpoint" "azureEndpoint" }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    {{- with .Values.csi.config }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
