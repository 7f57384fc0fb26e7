apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "shardwell.serviceAccount" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "shardwell.labels" . | nindent 4 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
# Containers that call the API server mount the token explicitly.
automountServiceAccountToken: false
