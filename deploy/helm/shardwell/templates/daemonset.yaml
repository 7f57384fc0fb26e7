{{- include "shardwell.eachPool" (dict "root" . "name" "shardwell.daemonSet") }}

{{- define "shardwell.daemonSet" -}}
{{- include "shardwell.checkNode" . -}}
{{- $labels := include "shardwell.readsLabels" . -}}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "shardwell.poolName" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "shardwell.labels" . | nindent 4 }}
    app.kubernetes.io/component: node
spec:
  selector:
    matchLabels: {{- include "shardwell.poolSelector" . | nindent 6 }}
  updateStrategy: {{- include "shardwell.updateStrategy" . | nindent 4 }}
  template:
    metadata:
      labels: {{- include "shardwell.poolSelector" . | nindent 8 }}
        {{- include "shardwell.podLabels" . }}
      annotations:
        # Triggers a rollout when an option changes that is read only at start-up.
        checksum/config: {{ include "shardwell.startupConfig" . | sha256sum }}
        {{- if not (hasKey (default dict .Values.podAnnotations) "kubectl.kubernetes.io/default-container") }}
        kubectl.kubernetes.io/default-container: node
        {{- end }}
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
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- if .Values.hostNetwork }}
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      {{- end }}
      {{- if .Values.hostPID }}
      # Lets the daemon identify reading processes.
      hostPID: true
      {{- end }}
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
        # Mounting requires root. The image defaults to another user.
        runAsUser: 0
        runAsGroup: 0
      {{- $sidecar := eq .Values.keeper.mode "Sidecar" }}
      {{- if or $labels $sidecar }}
      initContainers:
        {{- if $sidecar }}
        {{- include "shardwell.keeperContainer" . | nindent 8 }}
        {{- end }}
        {{- if $labels }}
        - name: labels
          image: {{ include "shardwell.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args:
            - kubernetes
            - labels
            - --node-id=$(NODE_NAME)
            - --zone-label={{ .Values.topology.zoneLabel }}
            - --rack-label={{ .Values.topology.rackLabel }}
            - --in=/etc/shardwell/config/node.yaml
            - --out=/etc/shardwell/effective/node.yaml
          env: {{- include "shardwell.env" . | nindent 12 }}
          resources: {{- toYaml .Values.csi.resources | nindent 12 }}
          securityContext: {{- include "shardwell.confined" . | nindent 12 }}
          volumeMounts:
            - {name: config, mountPath: /etc/shardwell/config, readOnly: true}
            - {name: effective, mountPath: /etc/shardwell/effective}
            {{- include "shardwell.tokenMount" . | nindent 12 }}
        {{- end }}
      {{- end }}
      containers:
        {{- include "shardwell.nodeContainer" . | nindent 8 }}
        {{- include "shardwell.csiContainer" . | nindent 8 }}
      volumes:
        {{- range $i, $dir := .Values.cache }}
        - name: cache-{{ $i }}
          {{- if get $dir "requireParent" }}
          hostPath: {path: {{ dir $dir.path }}, type: Directory}
          {{- else }}
          hostPath: {path: {{ $dir.path }}, type: DirectoryOrCreate}
          {{- end }}
        {{- else }}
        - name: tmp
          emptyDir: {}
        {{- end }}
        {{- with include "shardwell.stagingDir" . }}
        - name: staging
          hostPath: {path: {{ . }}, type: DirectoryOrCreate}
        {{- end }}
        {{- range $i, $dir := .Values.origin.dirs }}
        - name: origin-{{ $i }}
          hostPath: {path: {{ include "shardwell.originPath" $dir }}, type: Directory}
        {{- end }}
        - name: kubelet
          hostPath: {path: {{ .Values.kubeletDir }}, type: Directory}
        - name: plugin
          hostPath: {path: {{ .Values.kubeletDir }}/plugins/csi.shardwell.io, type: DirectoryOrCreate}
        - name: run
          hostPath: {path: {{ .Values.runDir }}, type: DirectoryOrCreate}
        - name: keyring
          secret: {secretName: {{ include "shardwell.keyring" . }}, defaultMode: 0400}
        {{- with .Values.keyring.tlsSecret }}
        - name: tls
          secret: {secretName: {{ . }}, defaultMode: 0400}
        {{- end }}
        - name: config
          configMap: {name: {{ include "shardwell.poolName" . }}}
        {{- if $labels }}
        - name: effective
          emptyDir: {}
        {{- end }}
        {{- with .Values.origin.credentialsSecret }}
        - name: credentials
          secret: {secretName: {{ . }}, defaultMode: 0400}
        {{- end }}
        {{- with .Values.origin.caConfigMap }}
        - name: ca
          configMap: {name: {{ . }}}
        {{- end }}
        {{- with .Values.console.passwordSecret }}
        - name: console
          secret: {secretName: {{ . }}, defaultMode: 0400}
        {{- end }}
        {{- with get .Values "extraVolumes" }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        # Mounted only in the containers that call the API server.
        - name: api-token
          projected:
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 3607}
              - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
{{- end }}
