{{- if and .Values.controller.enabled .Values.controller.storageClasses }}
{{- range $suffix := list "" "-secret" }}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: {{ include "shardwell.fullname" $ }}{{ $suffix }}
  labels: {{- include "shardwell.labels" $ | nindent 4 }}
provisioner: csi.shardwell.io
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
{{- if $suffix }}
parameters:
  csi.storage.k8s.io/node-publish-secret-name: ${pvc.annotations['shardwell.io/secret']}
  csi.storage.k8s.io/node-publish-secret-namespace: ${pvc.namespace}
{{- end }}
{{- end }}
{{- end }}
