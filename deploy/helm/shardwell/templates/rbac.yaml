apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "shardwell.fullname" . }}
  labels: {{- include "shardwell.labels" . | nindent 4 }}
rules:
  # Report unhealthy volumes to their Pods.
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
  {{- if or (include "shardwell.readsLabels" .) .Values.startupTaint.enabled .Values.leaveOnRemoval }}
  # Read the zone and rack labels, and taints.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get{{ if .Values.leaveOnRemoval }}, watch{{ end }}]
  {{- end }}
  {{- if .Values.controller.enabled }}
  # Resolve volumes that name a Dataset.
  - apiGroups: [shardwell.io]
    resources: [datasets]
    verbs: [get]
  {{- end }}
  {{- if .Values.startupTaint.enabled }}
  # Remove the startup taint once the driver has registered.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [patch]
  - apiGroups: [storage.k8s.io]
    resources: [csinodes]
    verbs: [get]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ include "shardwell.fullname" . }}
  labels: {{- include "shardwell.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ include "shardwell.fullname" . }}
subjects:
  - kind: ServiceAccount
    name: {{ include "shardwell.serviceAccount" . }}
    namespace: {{ .Release.Namespace }}
