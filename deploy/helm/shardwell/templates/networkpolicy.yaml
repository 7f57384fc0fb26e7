{{- if .Values.networkPolicy.enabled }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "shardwell.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "shardwell.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "shardwell.selector" . | nindent 6 }}
      app.kubernetes.io/component: node
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "shardwell.selector" . | nindent 14 }}
              app.kubernetes.io/component: node
      ports:
        - {port: {{ .Values.ports.gossip }}, protocol: TCP}
        - {port: {{ .Values.ports.gossip }}, protocol: UDP}
        - {port: {{ .Values.ports.peer }}, protocol: TCP}
    - from:
        - podSelector:
            matchLabels: {{- include "shardwell.selector" . | nindent 14 }}
            matchExpressions:
              - {key: app.kubernetes.io/component, operator: In, values: [controller, volumes]}
      ports:
        - {port: {{ .Values.ports.peer }}, protocol: TCP}
    - ports:
        - {port: {{ .Values.ports.metrics }}, protocol: TCP}
        - {port: {{ .Values.ports.driverHealth }}, protocol: TCP}
{{- end }}
