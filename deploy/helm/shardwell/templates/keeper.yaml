{{- if eq .Values.keeper.mode "DaemonSet" }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "shardwell.fullname" . }}-keeper
  namespace: {{ .Release.Namespace }}
  labels: {{- include "shardwell.labels" . | nindent 4 }}
    app.kubernetes.io/component: keeper
spec:
  selector:
    matchLabels: {{- include "shardwell.selector" . | nindent 6 }}
      app.kubernetes.io/component: keeper
  # Mounts fail if the keeper and the daemon restart together, so upgrades do not replace keepers.
  updateStrategy: {type: OnDelete}
  template:
    metadata:
      labels: {{- include "shardwell.selector" . | nindent 8 }}
        app.kubernetes.io/component: keeper
        {{- include "shardwell.podLabels" . }}
      annotations:
        {{- include "shardwell.nodePodAnnotations" . }}
    spec:
      serviceAccountName: {{ include "shardwell.serviceAccount" . }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with get .Values "priorityClassName" }}
      priorityClassName: {{ . }}
      {{- end }}
      terminationGracePeriodSeconds: 10
      # The keeper opens no ports. This lets it start before the Pod network is ready.
      hostNetwork: true
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with index .Values "affinity" }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext:
        runAsUser: 0
        runAsGroup: 0
      containers:
        {{- include "shardwell.keeperContainer" . | nindent 8 }}
      volumes:
        - name: run
          hostPath: {path: {{ .Values.runDir }}, type: DirectoryOrCreate}
{{- end }}
