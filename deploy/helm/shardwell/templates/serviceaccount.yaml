{{- if and .Values.hostNetwork (hasKey .Values.serviceAccount.annotations "iam.gke.io/gcp-service-account") }}
{{- fail "serviceAccount.annotations: GKE ignores iam.gke.io/gcp-service-account on the host network: set hostNetwork to false, or remove the annotation to use the service account of the nodes" }}
{{- end }}
{{- if include "shardwell.createsServiceAccount" . -}}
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
{{- end }}
