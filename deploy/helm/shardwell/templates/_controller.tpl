{{/* Arguments and mounts that both shardwell-controller containers need to reach the nodes. */}}
{{- define "shardwell.controllerArgs" -}}
- --config=/etc/shardwell/config/csi.yaml
- --nodes={{ include "shardwell.seeds" . }}.{{ .Release.Namespace }}.svc:{{ .Values.ports.peer }}
- --secret-file=/etc/shardwell/keyring/secret
{{- if .Values.keyring.tlsSecret }}
- --peer-tls-dir=/etc/shardwell/tls
{{- end }}
{{- end }}

{{- define "shardwell.controllerMounts" -}}
- {name: config, mountPath: /etc/shardwell/config, readOnly: true}
- {name: keyring, mountPath: /etc/shardwell/keyring, readOnly: true}
{{- if .Values.keyring.tlsSecret }}
- {name: tls, mountPath: /etc/shardwell/tls, readOnly: true}
{{- end }}
{{- end }}

{{- define "shardwell.controllerContainer" -}}
{{- $c := .Values.controller -}}
- name: controller
  image: {{ include "shardwell.image" . }}
  imagePullPolicy: {{ .Values.image.pullPolicy }}
  command: [/usr/bin/shardwell-controller]
  args: {{- include "shardwell.controllerArgs" . | nindent 4 }}
    - --namespace={{ .Release.Namespace }}
    - --lease={{ include "shardwell.controller" . }}
    - --verify-interval={{ $c.verifyInterval }}
    - --label-nodes={{ $c.labelNodes }}
    {{- range $namespace, $size := $c.namespaceLimits }}
    - --namespace-limit={{ $namespace }}={{ $size }}
    {{- end }}
  env: {{- include "shardwell.env" . | nindent 4 }}
  ports:
    - {name: health, containerPort: 7949, protocol: TCP}
    - {name: metrics, containerPort: 7950, protocol: TCP}
  livenessProbe:
    httpGet: {path: /healthz, port: health}
    periodSeconds: 20
    timeoutSeconds: 10
  readinessProbe:
    httpGet: {path: /readyz, port: health}
    periodSeconds: 5
    timeoutSeconds: 5
  resources: {{- toYaml $c.resources | nindent 4 }}
  securityContext: {{- include "shardwell.confined" . | nindent 4 }}
  volumeMounts: {{- include "shardwell.controllerMounts" . | nindent 4 }}
{{- end }}

{{/* The CSI controller and its sidecars. A snapshot, restore or deletion may take an hour. */}}
{{- define "shardwell.csiControllerContainers" -}}
- name: csi-controller
  image: {{ include "shardwell.image" . }}
  imagePullPolicy: {{ .Values.image.pullPolicy }}
  command: [/usr/bin/shardwell-controller]
  args:
    - csi
    {{- include "shardwell.controllerArgs" . | nindent 4 }}
    - --namespace={{ include "shardwell.records" . }}
  env: {{- include "shardwell.env" . | nindent 4 }}
  resources: {{- toYaml .Values.controller.csiResources | nindent 4 }}
  securityContext: {{- include "shardwell.confined" . | nindent 4 }}
  volumeMounts: {{- include "shardwell.controllerMounts" . | nindent 4 }}
    - {name: socket, mountPath: /csi}
{{- $sidecars := dict
  "provisioner" (list "--timeout=1h" "--extra-create-metadata")
  "resizer" (list "--handle-volume-inuse-error=false") }}
{{- if .Values.controller.snapshotter.enabled }}
{{- $_ := set $sidecars "snapshotter" (list "--timeout=1h" "--extra-create-metadata") }}
{{- end }}
{{- /* A proxy in extraEnv is meant for the origin, not the API server. */}}
{{- $env := list }}
{{- range .Values.extraEnv }}
{{- if not (hasSuffix "_PROXY" (upper .name)) }}{{ $env = append $env . }}{{ end }}
{{- end }}
{{- range $name, $args := $sidecars }}
- name: {{ $name }}
  image: {{ (get $.Values.controller $name).image }}
  args:
    - --csi-address=/csi/csi.sock
    - --leader-election
    {{- toYaml $args | nindent 4 }}
  {{- with $env }}
  env: {{- toYaml . | nindent 4 }}
  {{- end }}
  resources: {{- toYaml $.Values.controller.csiResources | nindent 4 }}
  securityContext: {{- include "shardwell.confined" $ | nindent 4 }}
  volumeMounts:
    - {name: socket, mountPath: /csi}
{{- end }}
{{- end }}
