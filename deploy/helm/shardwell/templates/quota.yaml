{{- if hasPrefix "system-" (get .Values "priorityClassName") }}
# GKE admits Pods with a system priority class only in namespaces that have a quota for it.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: {{ include "shardwell.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "shardwell.labels" . | nindent 4 }}
spec:
  hard: {pods: 1G}
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: [{{ .Values.priorityClassName }}]}
{{- end }}
