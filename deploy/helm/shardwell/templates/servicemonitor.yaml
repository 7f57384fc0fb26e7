{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "shardwell.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "shardwell.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels: {{- include "shardwell.selector" . | nindent 6 }}
      app.kubernetes.io/component: node
  endpoints:
    - port: metrics
      interval: {{ .Values.serviceMonitor.interval }}
      {{- with .Values.console.passwordSecret }}
      authorization:
        credentials: {name: {{ . }}, key: password}
      {{- end }}
      honorLabels: true # keep the tenant's namespace in shardwell_volume_*
      relabelings:
        - sourceLabels: [__meta_kubernetes_pod_node_name]
          targetLabel: node
{{- end }}
