apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.shardwell.io
  labels: {{- include "shardwell.labels" . | nindent 4 }}
    # The driver authorizes each inline volume, so OpenShift may let restricted Pods use them.
    security.openshift.io/csi-ephemeral-volume-profile: restricted
spec:
  attachRequired: false
  # Required for authorization: the kubelet then overwrites any namespace that a Pod claims.
  podInfoOnMount: true
  volumeLifecycleModes: [Ephemeral, Persistent]
  # The driver applies the Pod's fsGroup itself.
  fsGroupPolicy: None
  # Republishing delivers rotated Secrets and tokens.
  requiresRepublish: true
  {{- with .Values.csiDriver.tokenRequests }}
  tokenRequests: {{- toYaml . | nindent 4 }}
  {{- end }}
