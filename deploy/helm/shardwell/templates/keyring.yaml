{{- /*
Without access to the cluster, lookup finds nothing and each render would generate a different
secret. Omit the Secret in that case.
*/}}
{{- if and (not .Values.keyring.existingSecret) (lookup "v1" "Namespace" "" "kube-system") }}
{{- $name := include "shardwell.keyring" . }}
{{- $existing := lookup "v1" "Secret" .Release.Namespace $name }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "shardwell.labels" . | nindent 4 }}
  annotations:
    # A reinstalled release keeps the same secret.
    helm.sh/resource-policy: keep
type: Opaque
data:
  {{- if $existing }}
  {{- /* Preserve the existing data, including a rotation in progress. */}}
  {{- range $key, $value := $existing.data }}
  {{ $key }}: {{ $value }}
  {{- end }}
  {{- else }}
  secret: {{ printf "%s\n" (randAlphaNum 64) | b64enc }}
  {{- end }}
{{- end }}
