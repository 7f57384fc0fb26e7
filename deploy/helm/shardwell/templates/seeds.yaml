# Seed addresses. Unready Pods are included because nodes join before they become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "shardwell.seeds" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "shardwell.labels" . | nindent 4 }}
    app.kubernetes.io/component: node
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "shardwell.selector" . | nindent 4 }}
    app.kubernetes.io/component: node
  ports:
    - {name: gossip, port: {{ .Values.ports.gossip }}, protocol: TCP}
    - {name: gossip-udp, port: {{ .Values.ports.gossip }}, protocol: UDP}
    - {name: peer, port: {{ .Values.ports.peer }}, protocol: TCP}
    - {name: metrics, port: {{ .Values.ports.metrics }}, protocol: TCP}
