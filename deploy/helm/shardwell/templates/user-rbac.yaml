{{- if .Values.controller.enabled }}
# Extends the standard role view, and through it edit and admin.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "shardwell.fullname" . }}-view
  labels: {{- include "shardwell.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - {apiGroups: [shardwell.io], resources: [datasets], verbs: [get, list, watch]}
  {{- if .Values.controller.snapshotter.enabled }}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots], verbs: [get, list, watch]}
  - {apiGroups: [groupsnapshot.storage.k8s.io], resources: [volumegroupsnapshots], verbs: [get, list, watch]}
  {{- end }}
---
# Extends the standard roles edit and admin. Only the controller may write the status.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "shardwell.fullname" . }}-edit
  labels: {{- include "shardwell.labels" . | nindent 4 }}
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
rules:
  - {apiGroups: [shardwell.io], resources: [datasets], verbs: [create, update, patch, delete, deletecollection]}
  {{- if .Values.controller.snapshotter.enabled }}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots], verbs: [create, update, patch, delete, deletecollection]}
  - {apiGroups: [groupsnapshot.storage.k8s.io], resources: [volumegroupsnapshots], verbs: [create, update, patch, delete, deletecollection]}
  {{- end }}
{{- end }}
