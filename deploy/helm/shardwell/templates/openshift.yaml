{{- if .Values.openshift }}
{{- /* The security context constraint of each service account. The keeper shares the daemon's account. */}}
{{- $constraints := dict (include "shardwell.serviceAccount" .) "privileged" }}
{{- if .Values.controller.enabled }}
{{- /* The controllers have a fixed user ID, which restricted-v2 and hostnetwork-v2 refuse. */}}
{{- $constraint := ternary "privileged" "nonroot-v2" .Values.controller.hostNetwork }}
{{- range list "controller" "volumes" }}
{{- $_ := set $constraints (printf "%s-%s" (include "shardwell.fullname" $) .) $constraint }}
{{- end }}
{{- end }}
{{- range $account, $constraint := $constraints }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $account }}-scc-{{ $constraint }}
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "shardwell.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: system:openshift:scc:{{ $constraint }}
subjects:
  - kind: ServiceAccount
    name: {{ $account }}
    namespace: {{ $.Release.Namespace }}
{{- end }}
{{- end }}
