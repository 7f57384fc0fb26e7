{{/* Containers of the DaemonSet. */}}

{{- define "shardwell.env" -}}
- name: NODE_NAME
  valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
- name: POD_IP
  valueFrom: {fieldRef: {fieldPath: status.podIP}}
{{- with .Values.extraEnv }}
{{ toYaml . }}
{{- end }}
{{- end }}

{{/* Security context of unprivileged containers. */}}
{{- define "shardwell.confined" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
seccompProfile: {type: RuntimeDefault}
{{- end }}

{{/* The address to listen on, in the form that a port can follow. */}}
{{- define "shardwell.listen" -}}
{{ ternary "[::]" .Values.listen (eq .Values.listen "::") }}
{{- end }}

{{- define "shardwell.nodeContainer" -}}
{{- $listen := include "shardwell.listen" . -}}
- name: node
  image: {{ include "shardwell.image" . }}
  imagePullPolicy: {{ .Values.image.pullPolicy }}
  args:
    - node
    {{- if include "shardwell.readsLabels" . }}
    - --config=/etc/shardwell/effective/node.yaml
    {{- else }}
    - --config=/etc/shardwell/config/node.yaml
    {{- end }}
    - --name=$(NODE_NAME)
    {{- range .Values.cache }}
    - --cache-dir={{ .path }}{{ with get . "size" }}={{ . }}{{ end }}
    {{- else }}
    - --no-owner
    - --staging-dir={{ include "shardwell.stagingDir" . }}
    {{- end }}
    - --bind={{ $listen }}:{{ .Values.ports.gossip }}
    - --peer-bind={{ $listen }}:{{ .Values.ports.peer }}
    - --metrics-bind={{ $listen }}:{{ .Values.ports.metrics }}
    - --advertise={{ .Values.advertise | default "$(POD_IP)" }}
    - --join={{ include "shardwell.seeds" . }}.{{ .Release.Namespace }}.svc
    - --secret-file=/etc/shardwell/keyring/secret
    {{- if .Values.keyring.tlsSecret }}
    - --peer-tls-dir=/etc/shardwell/tls
    {{- end }}
    - --control-socket={{ .Values.runDir }}/control.sock
    {{- if ne .Values.keeper.mode "None" }}
    - --keeper-socket={{ .Values.runDir }}/keeper.sock
    {{- end }}
    {{- with .Values.origin.endpoint }}
    - --endpoint={{ . }}
    {{- end }}
    {{- with .Values.origin.region }}
    - --region={{ . }}
    {{- end }}
    {{- if .Values.origin.credentialsSecret }}
    - --credentials-file=/etc/shardwell/credentials/credentials
    {{- end }}
    {{- if .Values.origin.caConfigMap }}
    - --ca-file=/etc/shardwell/ca/ca.crt
    {{- end }}
    {{- range .Values.origin.dirs }}
    - --origin-dir={{ include "shardwell.originPath" . }}
    {{- end }}
    {{- if .Values.console.passwordSecret }}
    - --console-password-file=/etc/shardwell/console/password
    {{- end }}
  env: {{- include "shardwell.env" . | nindent 4 }}
  ports:
    - {name: gossip, containerPort: {{ .Values.ports.gossip }}, protocol: TCP}
    - {name: gossip-udp, containerPort: {{ .Values.ports.gossip }}, protocol: UDP}
    - {name: peer, containerPort: {{ .Values.ports.peer }}, protocol: TCP}
    - {name: metrics, containerPort: {{ .Values.ports.metrics }}, protocol: TCP}
  # Opening a large cache can take minutes.
  startupProbe:
    httpGet: {path: /healthz, port: metrics}
    periodSeconds: 1
    timeoutSeconds: 5
    failureThreshold: 600
  livenessProbe:
    httpGet: {path: /healthz, port: metrics}
    periodSeconds: 20
    timeoutSeconds: 10
    failureThreshold: 6
  readinessProbe:
    httpGet: {path: /readyz, port: metrics}
    periodSeconds: 5
    timeoutSeconds: 5
    failureThreshold: 3
  resources: {{- toYaml .Values.resources | nindent 4 }}
  securityContext:
    # Kubernetes allows Bidirectional mount propagation only in privileged containers.
    privileged: true
    readOnlyRootFilesystem: true
  volumeMounts:
    {{- range $i, $dir := .Values.cache }}
    {{- if get $dir "requireParent" }}
    - {name: cache-{{ $i }}, mountPath: {{ $dir.path }}, subPath: {{ base $dir.path | quote }}}
    {{- else }}
    - {name: cache-{{ $i }}, mountPath: {{ $dir.path }}}
    {{- end }}
    {{- else }}
    # For the directory listings of mounts.
    - {name: tmp, mountPath: /tmp}
    {{- end }}
    {{- with include "shardwell.stagingDir" . }}
    - {name: staging, mountPath: {{ . }}}
    {{- end }}
    {{- range $i, $dir := .Values.origin.dirs }}
    - name: origin-{{ $i }}
      mountPath: {{ include "shardwell.originPath" $dir }}
      readOnly: {{ not (and (kindIs "map" $dir) (get $dir "writable")) }}
      mountPropagation: HostToContainer
    {{- end }}
    # Only the driver mounts the Pods' directories.
    - {name: plugin, mountPath: {{ .Values.kubeletDir }}/plugins/csi.shardwell.io, mountPropagation: Bidirectional}
    - {name: run, mountPath: {{ .Values.runDir }}}
    - {name: keyring, mountPath: /etc/shardwell/keyring, readOnly: true}
    {{- if .Values.keyring.tlsSecret }}
    - {name: tls, mountPath: /etc/shardwell/tls, readOnly: true}
    {{- end }}
    {{- if include "shardwell.readsLabels" . }}
    - {name: effective, mountPath: /etc/shardwell/effective, readOnly: true}
    {{- else }}
    - {name: config, mountPath: /etc/shardwell/config, readOnly: true}
    {{- end }}
    {{- if .Values.origin.credentialsSecret }}
    - {name: credentials, mountPath: /etc/shardwell/credentials, readOnly: true}
    {{- end }}
    {{- if .Values.origin.caConfigMap }}
    - {name: ca, mountPath: /etc/shardwell/ca, readOnly: true}
    {{- end }}
    {{- if .Values.console.passwordSecret }}
    - {name: console, mountPath: /etc/shardwell/console, readOnly: true}
    {{- end }}
    {{- with get .Values "extraVolumeMounts" }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}

{{- define "shardwell.csiContainer" -}}
{{- $host := ternary "127.0.0.1" "" .Values.hostNetwork -}}
- name: csi
  image: {{ include "shardwell.image" . }}
  imagePullPolicy: {{ .Values.image.pullPolicy }}
  args:
    - csi
    - --config=/etc/shardwell/config/csi.yaml
    - --endpoint=unix://{{ .Values.kubeletDir }}/plugins/csi.shardwell.io/csi.sock
    - --node-id=$(NODE_NAME)
    - --kubelet-dir={{ .Values.kubeletDir }}
    - --control-socket={{ .Values.runDir }}/control.sock
    - --health-bind={{ $host | default (include "shardwell.listen" .) }}:{{ .Values.ports.driverHealth }}
    {{- with .Values.topology.zoneLabel }}
    - --zone-label={{ . }}
    {{- end }}
    {{- if .Values.startupTaint.enabled }}
    - --startup-taint
    {{- end }}
    {{- if .Values.leaveOnRemoval }}
    - --leave-on-removal
    {{- end }}
  env: {{- include "shardwell.env" . | nindent 4 }}
  ports:
    - {name: driver-health, containerPort: {{ .Values.ports.driverHealth }}, protocol: TCP}
  livenessProbe:
    httpGet: {path: /healthz, port: driver-health{{ with $host }}, host: {{ . }}{{ end }}}
    periodSeconds: 20
    timeoutSeconds: 10
    failureThreshold: 6
  readinessProbe:
    httpGet: {path: /readyz, port: driver-health{{ with $host }}, host: {{ . }}{{ end }}}
    periodSeconds: 5
    timeoutSeconds: 5
    failureThreshold: 3
  resources: {{- toYaml .Values.csi.resources | nindent 4 }}
  securityContext:
    # Required for Bidirectional mount propagation.
    privileged: true
    readOnlyRootFilesystem: true
  volumeMounts:
    # Includes the CSI and registration sockets.
    - {name: kubelet, mountPath: {{ .Values.kubeletDir }}, mountPropagation: Bidirectional}
    - {name: run, mountPath: {{ .Values.runDir }}}
    - {name: config, mountPath: /etc/shardwell/config, readOnly: true}
    {{- include "shardwell.tokenMount" . | nindent 4 }}
    {{- with get .Values "extraVolumeMounts" }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}

{{- define "shardwell.keeperContainer" -}}
- name: keeper
  image: {{ include "shardwell.keeperImage" . }}
  imagePullPolicy: {{ .Values.image.pullPolicy }}
  command: [/usr/bin/shardwell-keeper]
  args:
    - --socket={{ .Values.runDir }}/keeper.sock
    - --reconnect-timeout={{ .Values.keeper.reconnectTimeout }}
  {{- if eq .Values.keeper.mode "Sidecar" }}
  # A native sidecar starts before the daemon and stops after it.
  restartPolicy: Always
  {{- end }}
  resources: {{- toYaml .Values.keeper.resources | nindent 4 }}
  securityContext: {{- include "shardwell.confined" . | nindent 4 }}
    # SELinux would otherwise deny access to the host socket directory and the daemon's descriptors.
    seLinuxOptions: {type: spc_t}
  volumeMounts:
    - {name: run, mountPath: {{ .Values.runDir }}}
{{- end }}
