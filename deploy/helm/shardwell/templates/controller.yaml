{{- if .Values.controller.enabled }}
{{- $c := .Values.controller }}
{{- /* A Pod has one service account, so the CSI sidecars do not run beside the Dataset controller. */}}
{{- range $component := list "controller" "volumes" }}
{{- with $ }}
{{- $name := printf "%s-%s" (include "shardwell.fullname" .) $component }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "shardwell.labels" . | nindent 4 }}
    app.kubernetes.io/component: {{ $component }}
spec:
  replicas: {{ $c.replicas }}
  {{- if $c.hostNetwork }}
  # A second Pod on the same node could not bind its ports.
  strategy: {type: Recreate}
  {{- end }}
  selector:
    matchLabels: {{- include "shardwell.selector" . | nindent 6 }}
      app.kubernetes.io/component: {{ $component }}
  template:
    metadata:
      labels: {{- include "shardwell.selector" . | nindent 8 }}
        app.kubernetes.io/component: {{ $component }}
        {{- include "shardwell.podLabels" . }}
      annotations:
        checksum/config: {{ include "shardwell.configMap" (dict "Values" .Values "Release" .Release "Chart" .Chart "pool" "") | sha256sum }}
        {{- include "shardwell.podAnnotations" . }}
    spec:
      serviceAccountName: {{ $name }}
      enableServiceLinks: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- if $c.hostNetwork }}
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      {{- end }}
      {{- with $c.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with $c.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532}
      containers:
        {{- if eq $component "controller" }}
        {{- include "shardwell.controllerContainer" . | nindent 8 }}
        {{- else }}
        {{- include "shardwell.csiControllerContainers" . | nindent 8 }}
        {{- end }}
      volumes:
        {{- if eq $component "volumes" }}
        - name: socket
          emptyDir: {}
        {{- end }}
        - name: config
          configMap: {name: {{ include "shardwell.fullname" . }}}
        - name: keyring
          secret: {secretName: {{ include "shardwell.keyring" . }}, defaultMode: 0440}
        {{- with .Values.keyring.tlsSecret }}
        - name: tls
          secret: {secretName: {{ . }}, defaultMode: 0440}
        {{- end }}
{{- end }}
{{- end }}
{{- end }}
