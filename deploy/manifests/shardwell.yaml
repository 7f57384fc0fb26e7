# Generated from the Helm chart by "make manifests". Do not edit.
# Set options such as endpoint and allowNodeIdentity in a copy of the ConfigMap. To install:
#   kubectl create namespace shardwell --save-config
#   kubectl -n shardwell create secret generic shardwell-keyring --from-literal=secret="$(openssl rand -hex 32)"
#   kubectl apply -f shardwell.yaml
---
apiVersion: v1
kind: Namespace
metadata:
  name: shardwell
  labels:
    pod-security.kubernetes.io/enforce: privileged
---
# The records of volumes and snapshots are ConfigMaps. RBAC cannot limit access to a name prefix, so
# they have their own namespace, away from the daemons' configuration.
apiVersion: v1
kind: Namespace
metadata:
  name: shardwell-records
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
  annotations:
    helm.sh/resource-policy: keep
---
# GKE admits Pods with a system priority class only in namespaces that have a quota for it.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: shardwell
  namespace: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
spec:
  hard: {pods: 1G}
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: [system-node-critical]}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: shardwell-controller
  namespace: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: shardwell-volumes
  namespace: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: shardwell
  namespace: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
# Containers that call the API server mount the token explicitly.
automountServiceAccountToken: false
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: shardwell
  namespace: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
data:
  node.yaml: |
    # config
    minFree: 20%
    outageAuthTtl: 0s
    shareWithTenants: false
  csi.yaml: |
    # csi.config
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
provisioner: csi.shardwell.io
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata:
  name: shardwell-secret
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
provisioner: csi.shardwell.io
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
parameters:
  csi.storage.k8s.io/node-publish-secret-name: ${pvc.annotations['shardwell.io/secret']}
  csi.storage.k8s.io/node-publish-secret-namespace: ${pvc.namespace}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    controller-gen.kubebuilder.io/version: v0.23.0
    helm.sh/resource-policy: keep
  name: datasets.shardwell.io
spec:
  group: shardwell.io
  names:
    kind: Dataset
    listKind: DatasetList
    plural: datasets
    singular: dataset
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.size
      name: Size
      type: string
    - jsonPath: .status.cachedPercent
      name: Cached%
      type: integer
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Reason
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .status.objects
      name: Objects
      priority: 1
      type: integer
    - jsonPath: .status.nodes
      name: Nodes
      priority: 1
      type: integer
    - jsonPath: .spec.source.uri
      name: Source
      priority: 1
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A Dataset is a directory in an object store that Shardwell loads
          into its cache and keeps there.
        properties:
          apiVersion:
            description: |-
              APIVersion defines the versioned schema of this representation of an object.
              Servers should convert recognized schemas to the latest internal value, and
              may reject unrecognized values.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#resources
            type: string
          kind:
            description: |-
              Kind is a string value representing the REST resource this object represents.
              Servers may infer this from the endpoint the client submits requests to.
              Cannot be updated.
              In CamelCase.
              More info: https://git.k8s.io/community/contributors/devel/sig-architecture/api-conventions.md#types-kinds
            type: string
          metadata:
            type: object
          spec:
            description: DatasetSpec describes what to cache and where.
            properties:
              credentials:
                description: |-
                  Credentials give access to the source. Without them, the Dataset uses the nodes' identity,
                  which the administrator must allow for this namespace.
                properties:
                  roleArn:
                    description: RoleARN is the role that the service account assumes.
                    maxLength: 2048
                    type: string
                  secretName:
                    description: |-
                      SecretName is a Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or the Secret of a
                      COSI BucketAccess. For an hf:// source, it has HF_TOKEN.
                    maxLength: 253
                    pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                    type: string
                  serviceAccountName:
                    description: |-
                      ServiceAccountName is a service account whose token STS exchanges for keys. A Role in the
                      namespace must allow the controller to create its tokens.
                    maxLength: 253
                    pattern: ^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$
                    type: string
                type: object
                x-kubernetes-validations:
                - message: set exactly one of secretName and serviceAccountName
                  rule: has(self.secretName) != has(self.serviceAccountName)
                - message: roleArn requires serviceAccountName
                  rule: '!has(self.roleArn) || has(self.serviceAccountName)'
              source:
                default: {}
                description: Source locates the objects. It cannot be changed, because
                  volumes refer to it.
                properties:
                  endpoint:
                    description: Endpoint is the URL of the service. It defaults to
                      the Secret's, and then to the nodes'.
                    maxLength: 300
                    pattern: ^https?://([A-Za-z0-9_.-]+|\[[0-9A-Fa-f:.]+\])(:[0-9]+)?(/[a-z0-9]+)?/?$
                    type: string
                  prefix:
                    description: Prefix is a directory in the bucket that a COSI Secret
                      names. It defaults to the whole bucket.
                    maxLength: 1024
                    type: string
                    x-kubernetes-validations:
                    - message: must not contain control characters or the segments
                        . and ..
                      rule: '!self.matches(''(^|/)[.][.]?(/|$)|[[:cntrl:]]'')'
                  region:
                    description: Region is the S3 region. It defaults to the Secret's,
                      and then to the nodes'.
                    pattern: ^[A-Za-z0-9_-]{1,64}$
                    type: string
                  requesterPays:
                    description: RequesterPays accepts the charges of a Requester
                      Pays bucket.
                    type: boolean
                  uri:
                    description: |-
                      URI is s3://BUCKET/PREFIX, hf://OWNER/REPOSITORY or file:///DIR. It is not a pattern.
                      gs:// and az:// have the form of s3://.
                    maxLength: 1024
                    type: string
                    x-kubernetes-validations:
                    - message: must have the form s3://BUCKET/PREFIX, hf://OWNER/REPOSITORY
                        or file:///DIR
                      rule: self.matches('^((s3|gs|az)://[A-Za-z0-9][A-Za-z0-9._-]*(/.*)?|hf://[^/]+/.+|file:///.*)$')
                    - message: must not contain control characters or the segments
                        . and ..
                      rule: '!self.matches(''(^|/)[.][.]?(/|$)|[[:cntrl:]]'')'
                type: object
                x-kubernetes-validations:
                - message: 'source is immutable: create another Dataset'
                  rule: self == oldSelf
                - message: set only one of uri and prefix
                  rule: '!has(self.uri) || !has(self.prefix)'
                - message: endpoint, region and requesterPays apply only to object
                    stores
                  rule: '!has(self.uri) || self.uri.matches(''^(s3|gs|az)://'') ||
                    !(has(self.endpoint) || has(self.region) || has(self.requesterPays))'
              warm:
                default: {}
                description: Warm selects the placement and retention of the cached
                  data.
                properties:
                  everyNode:
                    description: EveryNode stores a full copy on each node.
                    type: boolean
                  nodeSelector:
                    description: |-
                      NodeSelector restricts the Dataset to the zones of the nodes with matching labels, and everyNode
                      to those nodes.
                    properties:
                      matchExpressions:
                        description: MatchExpressions lists requirements that a node
                          must meet.
                        items:
                          description: A Requirement is a condition on one label.
                          properties:
                            key:
                              pattern: ^([a-z0-9.-]{1,253}/)?[A-Za-z0-9_.-]{1,63}$
                              type: string
                            operator:
                              description: A label selector operator is the set of
                                operators that can be used in a selector requirement.
                              enum:
                              - In
                              - NotIn
                              - Exists
                              - DoesNotExist
                              type: string
                            values:
                              items:
                                description: A LabelValue is the value of a node label.
                                maxLength: 63
                                pattern: ^([A-Za-z0-9]([A-Za-z0-9_.-]*[A-Za-z0-9])?)?$
                                type: string
                              maxItems: 256
                              minItems: 1
                              type: array
                          required:
                          - key
                          - operator
                          type: object
                          x-kubernetes-validations:
                          - message: In and NotIn require values, and the other operators
                              allow none
                            rule: 'self.operator in [''In'', ''NotIn''] ? has(self.values)
                              : !has(self.values)'
                        maxItems: 16
                        type: array
                      matchLabels:
                        additionalProperties:
                          description: A LabelValue is the value of a node label.
                          maxLength: 63
                          pattern: ^([A-Za-z0-9]([A-Za-z0-9_.-]*[A-Za-z0-9])?)?$
                          type: string
                        description: MatchLabels lists labels that a node must have.
                        maxProperties: 16
                        type: object
                        x-kubernetes-validations:
                        - message: keys must be label names
                          rule: self.all(k, k.matches('^([a-z0-9.-]+/)?[A-Za-z0-9_.-]{1,63}$'))
                    type: object
                  pin:
                    description: Pin gives the data the highest cache priority. Otherwise
                      it has that of a mounted volume.
                    type: boolean
                  refreshInterval:
                    default: 1h
                    description: |-
                      RefreshInterval is the time between listings of the source, from 10s to 24h. Each listing
                      starts loading the new and changed objects.
                    type: string
                    x-kubernetes-validations:
                    - message: must be between 10s and 24h
                      rule: duration(self) >= duration('10s') && duration(self) <=
                        duration('24h')
                  replicas:
                    description: Replicas is the number of copies in each zone, which
                      are spread over its nodes. The default is 1.
                    format: int32
                    maximum: 5
                    minimum: 1
                    type: integer
                type: object
                x-kubernetes-validations:
                - message: set only one of replicas and everyNode
                  rule: '!has(self.replicas) || !has(self.everyNode) || !self.everyNode'
            type: object
            x-kubernetes-validations:
            - message: source.uri is required unless credentials.secretName names
                a COSI Secret
              rule: has(self.source.uri) || has(self.credentials) && has(self.credentials.secretName)
            - message: credentials apply only to object stores and hf://
              rule: '!has(self.credentials) || !has(self.source.uri) || self.source.uri.matches(''^(s3|gs|az|hf)://'')'
          status:
            description: DatasetStatus is the result of the latest verification.
            properties:
              bytes:
                description: Bytes is the size of one copy.
                format: int64
                type: integer
              cachedPercent:
                description: CachedPercent is the cached share of all requested copies,
                  rounded down.
                format: int32
                type: integer
              conditions:
                description: Conditions has the types Ready, Refreshed and ZonesAdmitted.
                items:
                  description: Condition contains details for one aspect of the current
                    state of this API Resource.
                  properties:
                    lastTransitionTime:
                      description: |-
                        lastTransitionTime is the last time the condition transitioned from one status to another.
                        This should be when the underlying condition changed.  If that is not known, then using the time when the API field changed is acceptable.
                      format: date-time
                      type: string
                    message:
                      description: |-
                        message is a human readable message indicating details about the transition.
                        This may be an empty string.
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      description: |-
                        observedGeneration represents the .metadata.generation that the condition was set based upon.
                        For instance, if .metadata.generation is currently 12, but the .status.conditions[x].observedGeneration is 9, the condition is out of date
                        with respect to the current state of the instance.
                      format: int64
                      minimum: 0
                      type: integer
                    reason:
                      description: |-
                        reason contains a programmatic identifier indicating the reason for the condition's last transition.
                        Producers of specific condition types may define expected values and meanings for this field,
                        and whether the values are considered a guaranteed API.
                        The value should be a CamelCase string.
                        This field may not be empty.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      description: status of the condition, one of True, False, Unknown.
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: type of condition in CamelCase or in foo.example.com/CamelCase.
                      maxLength: 316
                      pattern: ^([a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*/)?(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])$
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              nodeLabel:
                description: NodeLabel is the key of the label on the nodes that hold
                  a full copy. It requires everyNode.
                type: string
              nodes:
                description: Nodes is the number of nodes that hold some of the data.
                format: int32
                type: integer
              objects:
                description: Objects is the number of objects in the latest listing.
                format: int64
                type: integer
              observedGeneration:
                description: ObservedGeneration is the generation of the spec that
                  the status describes.
                format: int64
                type: integer
              size:
                description: Size is the size of one copy, rounded for display.
                type: string
              zones:
                description: Zones lists the zones that the Dataset covers.
                items:
                  description: A Zone describes the cached data in one topology zone.
                  properties:
                    name:
                      type: string
                    percent:
                      description: Percent is the cached share of the zone's copies,
                        rounded down.
                      format: int32
                      type: integer
                  required:
                  - name
                  - percent
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - message: the name must have at most 63 characters, because it is part of
            a node label
          rule: size(self.metadata.name) <= 63
    served: true
    storage: true
    subresources:
      status: {}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: shardwell-controller
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
rules:
  - {apiGroups: [shardwell.io], resources: [datasets], verbs: [get, list, watch]}
  - {apiGroups: [shardwell.io], resources: [datasets/status], verbs: [update]}
  - {apiGroups: [events.k8s.io], resources: [events], verbs: [create, patch]}
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: shardwell-volumes
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
rules:
  - {apiGroups: [shardwell.io], resources: [datasets], verbs: [get]}
  - {apiGroups: [""], resources: [persistentvolumes], verbs: [get, list, watch, create, patch, delete]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [get, list, watch, update]}
  - {apiGroups: [""], resources: [persistentvolumeclaims/status], verbs: [patch]}
  - {apiGroups: ["", events.k8s.io], resources: [events], verbs: [create, patch]}
  - {apiGroups: [""], resources: [nodes], verbs: [get, list, watch]}
  - {apiGroups: [storage.k8s.io], resources: [storageclasses, csinodes, volumeattributesclasses], verbs: [get, list, watch]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshots], verbs: [get, list, watch, update]}
  - {apiGroups: [snapshot.storage.k8s.io], resources: [volumesnapshotcontents], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
rules:
  # Report unhealthy volumes to their Pods.
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
  # Read the zone and rack labels, and taints.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get, watch]
  # Resolve volumes that name a Dataset.
  - apiGroups: [shardwell.io]
    resources: [datasets]
    verbs: [get]
---
# Extends the standard role view, and through it edit and admin.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: shardwell-view
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
    rbac.authorization.k8s.io/aggregate-to-view: "true"
rules:
  - {apiGroups: [shardwell.io], resources: [datasets], verbs: [get, list, watch]}
---
# Extends the standard roles edit and admin. Only the controller may write the status.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: shardwell-edit
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
rules:
  - {apiGroups: [shardwell.io], resources: [datasets], verbs: [create, update, patch, delete, deletecollection]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: shardwell-controller
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: shardwell-controller}
subjects:
  - {kind: ServiceAccount, name: shardwell-controller, namespace: shardwell}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: shardwell-volumes
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: shardwell-volumes}
subjects:
  - {kind: ServiceAccount, name: shardwell-volumes, namespace: shardwell}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: shardwell
subjects:
  - kind: ServiceAccount
    name: shardwell
    namespace: shardwell
---
# Leader election.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: shardwell-controller
  namespace: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, create, update]}
  - {apiGroups: [""], resources: [events], verbs: [create, patch]}
---
# Leader election.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: shardwell-volumes
  namespace: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
rules:
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [get, create, update]}
  - {apiGroups: [""], resources: [events], verbs: [create, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: shardwell-records
  namespace: shardwell-records
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
rules:
  - {apiGroups: [""], resources: [configmaps], verbs: [get, list, create, update, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: shardwell-controller
  namespace: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: shardwell-controller}
subjects:
  - {kind: ServiceAccount, name: shardwell-controller, namespace: shardwell}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: shardwell-volumes
  namespace: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: shardwell-volumes}
subjects:
  - {kind: ServiceAccount, name: shardwell-volumes, namespace: shardwell}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: shardwell-records
  namespace: shardwell-records
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: shardwell-records}
subjects:
  - {kind: ServiceAccount, name: shardwell-volumes, namespace: shardwell}
---
# Seed addresses. Unready Pods are included because nodes join before they become ready.
apiVersion: v1
kind: Service
metadata:
  name: shardwell-seeds
  namespace: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/component: node
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/component: node
  ports:
    - {name: gossip, port: 7945, protocol: TCP}
    - {name: gossip-udp, port: 7945, protocol: UDP}
    - {name: peer, port: 7947, protocol: TCP}
    - {name: metrics, port: 7948, protocol: TCP}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: shardwell
  namespace: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/component: node
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: shardwell
      app.kubernetes.io/instance: shardwell
      app.kubernetes.io/component: node
  updateStrategy:
    rollingUpdate:
      maxUnavailable: 10%
    type: RollingUpdate
  template:
    metadata:
      labels:
        app.kubernetes.io/name: shardwell
        app.kubernetes.io/instance: shardwell
        app.kubernetes.io/component: node
      annotations:
        # Triggers a rollout when an option changes that is read only at start-up.
        checksum/config: 4ef43c90412b0e4f74f8331a787a01e7ec28a274820b89b18f9fa75358ddf177
        kubectl.kubernetes.io/default-container: node
        # This Pod must outlast the Pods that use the node's volumes.
        cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false"
    spec:
      serviceAccountName: shardwell
      automountServiceAccountToken: false
      enableServiceLinks: false
      priorityClassName: system-node-critical
      terminationGracePeriodSeconds: 45
      hostNetwork: true
      dnsPolicy: ClusterFirstWithHostNet
      # Lets the daemon identify reading processes.
      hostPID: true
      nodeSelector:
        kubernetes.io/os: linux
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: node-role.kubernetes.io/control-plane
                operator: DoesNotExist
              - key: eks.amazonaws.com/compute-type
                operator: NotIn
                values:
                - fargate
              - key: type
                operator: NotIn
                values:
                - virtual-kubelet
      tolerations:
        - operator: Exists
      securityContext:
        # Mounting requires root. The image defaults to another user.
        runAsUser: 0
        runAsGroup: 0
      initContainers:
        - name: labels
          image: ghcr.io/shardwell/shardwell:0.9.0
          imagePullPolicy: IfNotPresent
          args:
            - kubernetes
            - labels
            - --node-id=$(NODE_NAME)
            - --zone-label=topology.kubernetes.io/zone
            - --rack-label=auto
            - --in=/etc/shardwell/config/node.yaml
            - --out=/etc/shardwell/effective/node.yaml
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 20m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          volumeMounts:
            - {name: config, mountPath: /etc/shardwell/config, readOnly: true}
            - {name: effective, mountPath: /etc/shardwell/effective}
            - name: api-token
              mountPath: /var/run/secrets/kubernetes.io/serviceaccount
              readOnly: true
      containers:
        - name: node
          image: ghcr.io/shardwell/shardwell:0.9.0
          imagePullPolicy: IfNotPresent
          args:
            - node
            - --config=/etc/shardwell/effective/node.yaml
            - --name=$(NODE_NAME)
            - --cache-dir=/var/lib/shardwell/cache=100Gi
            - --bind=0.0.0.0:7945
            - --peer-bind=0.0.0.0:7947
            - --metrics-bind=0.0.0.0:7948
            - --advertise=$(POD_IP)
            - --join=shardwell-seeds.shardwell.svc
            - --secret-file=/etc/shardwell/keyring/secret
            - --control-socket=/run/shardwell/control.sock
            - --keeper-socket=/run/shardwell/keeper.sock
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
          ports:
            - {name: gossip, containerPort: 7945, protocol: TCP}
            - {name: gossip-udp, containerPort: 7945, protocol: UDP}
            - {name: peer, containerPort: 7947, protocol: TCP}
            - {name: metrics, containerPort: 7948, protocol: TCP}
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
          resources:
            limits:
              memory: 4Gi
            requests:
              cpu: 500m
              memory: 2Gi
          securityContext:
            # Kubernetes allows Bidirectional mount propagation only in privileged containers.
            privileged: true
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: cache-0, mountPath: /var/lib/shardwell/cache}
            # Only the driver mounts the Pods' directories.
            - {name: plugin, mountPath: /var/lib/kubelet/plugins/csi.shardwell.io, mountPropagation: Bidirectional}
            - {name: run, mountPath: /run/shardwell}
            - {name: keyring, mountPath: /etc/shardwell/keyring, readOnly: true}
            - {name: effective, mountPath: /etc/shardwell/effective, readOnly: true}
        - name: csi
          image: ghcr.io/shardwell/shardwell:0.9.0
          imagePullPolicy: IfNotPresent
          args:
            - csi
            - --config=/etc/shardwell/config/csi.yaml
            - --endpoint=unix:///var/lib/kubelet/plugins/csi.shardwell.io/csi.sock
            - --node-id=$(NODE_NAME)
            - --kubelet-dir=/var/lib/kubelet
            - --control-socket=/run/shardwell/control.sock
            - --health-bind=127.0.0.1:7951
            - --zone-label=topology.kubernetes.io/zone
            - --leave-on-removal
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
          ports:
            - {name: driver-health, containerPort: 7951, protocol: TCP}
          livenessProbe:
            httpGet: {path: /healthz, port: driver-health, host: 127.0.0.1}
            periodSeconds: 20
            timeoutSeconds: 10
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: driver-health, host: 127.0.0.1}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 3
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 20m
              memory: 32Mi
          securityContext:
            # Required for Bidirectional mount propagation.
            privileged: true
            readOnlyRootFilesystem: true
          volumeMounts:
            # Includes the CSI and registration sockets.
            - {name: kubelet, mountPath: /var/lib/kubelet, mountPropagation: Bidirectional}
            - {name: run, mountPath: /run/shardwell}
            - {name: config, mountPath: /etc/shardwell/config, readOnly: true}
            - name: api-token
              mountPath: /var/run/secrets/kubernetes.io/serviceaccount
              readOnly: true
      volumes:
        - name: cache-0
          hostPath: {path: /var/lib/shardwell/cache, type: DirectoryOrCreate}
        - name: kubelet
          hostPath: {path: /var/lib/kubelet, type: Directory}
        - name: plugin
          hostPath: {path: /var/lib/kubelet/plugins/csi.shardwell.io, type: DirectoryOrCreate}
        - name: run
          hostPath: {path: /run/shardwell, type: DirectoryOrCreate}
        - name: keyring
          secret: {secretName: shardwell-keyring, defaultMode: 0400}
        - name: config
          configMap: {name: shardwell}
        - name: effective
          emptyDir: {}
        # Mounted only in the containers that call the API server.
        - name: api-token
          projected:
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 3607}
              - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: shardwell-keeper
  namespace: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/component: keeper
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: shardwell
      app.kubernetes.io/instance: shardwell
      app.kubernetes.io/component: keeper
  # Mounts fail if the keeper and the daemon restart together, so upgrades do not replace keepers.
  updateStrategy: {type: OnDelete}
  template:
    metadata:
      labels:
        app.kubernetes.io/name: shardwell
        app.kubernetes.io/instance: shardwell
        app.kubernetes.io/component: keeper
      annotations:
        # This Pod must outlast the Pods that use the node's volumes.
        cluster-autoscaler.kubernetes.io/enable-ds-eviction: "false"
    spec:
      serviceAccountName: shardwell
      automountServiceAccountToken: false
      enableServiceLinks: false
      priorityClassName: system-node-critical
      terminationGracePeriodSeconds: 10
      # The keeper opens no ports. This lets it start before the Pod network is ready.
      hostNetwork: true
      nodeSelector:
        kubernetes.io/os: linux
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: node-role.kubernetes.io/control-plane
                operator: DoesNotExist
              - key: eks.amazonaws.com/compute-type
                operator: NotIn
                values:
                - fargate
              - key: type
                operator: NotIn
                values:
                - virtual-kubelet
      tolerations:
        - operator: Exists
      securityContext:
        runAsUser: 0
        runAsGroup: 0
      containers:
        - name: keeper
          image: ghcr.io/shardwell/shardwell:0.9.0
          imagePullPolicy: IfNotPresent
          command: [/usr/bin/shardwell-keeper]
          args:
            - --socket=/run/shardwell/keeper.sock
            - --reconnect-timeout=15m
          resources:
            limits:
              memory: 64Mi
            requests:
              cpu: 10m
              memory: 16Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
            # SELinux would otherwise deny access to the host socket directory and the daemon's descriptors.
            seLinuxOptions: {type: spc_t}
          volumeMounts:
            - {name: run, mountPath: /run/shardwell}
      volumes:
        - name: run
          hostPath: {path: /run/shardwell, type: DirectoryOrCreate}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shardwell-controller
  namespace: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/component: controller
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: shardwell
      app.kubernetes.io/instance: shardwell
      app.kubernetes.io/component: controller
  template:
    metadata:
      labels:
        app.kubernetes.io/name: shardwell
        app.kubernetes.io/instance: shardwell
        app.kubernetes.io/component: controller
      annotations:
        checksum/config: 5c9dee8953307eba802c767112d9c8ae8960f173d4dd9da2f2c3db84f6b02c13
    spec:
      serviceAccountName: shardwell-controller
      enableServiceLinks: false
      nodeSelector:
        kubernetes.io/os: linux
      securityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532}
      containers:
        - name: controller
          image: ghcr.io/shardwell/shardwell:0.9.0
          imagePullPolicy: IfNotPresent
          command: [/usr/bin/shardwell-controller]
          args:
            - --config=/etc/shardwell/config/csi.yaml
            - --nodes=shardwell-seeds.shardwell.svc:7947
            - --secret-file=/etc/shardwell/keyring/secret
            - --namespace=shardwell
            - --lease=shardwell-controller
            - --verify-interval=1m
            - --label-nodes=false
            - --namespace-limit=*=20Gi
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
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
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 50m
              memory: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          volumeMounts:
            - {name: config, mountPath: /etc/shardwell/config, readOnly: true}
            - {name: keyring, mountPath: /etc/shardwell/keyring, readOnly: true}
      volumes:
        - name: config
          configMap: {name: shardwell}
        - name: keyring
          secret: {secretName: shardwell-keyring, defaultMode: 0440}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: shardwell-volumes
  namespace: shardwell
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
    app.kubernetes.io/component: volumes
spec:
  replicas: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: shardwell
      app.kubernetes.io/instance: shardwell
      app.kubernetes.io/component: volumes
  template:
    metadata:
      labels:
        app.kubernetes.io/name: shardwell
        app.kubernetes.io/instance: shardwell
        app.kubernetes.io/component: volumes
      annotations:
        checksum/config: 5c9dee8953307eba802c767112d9c8ae8960f173d4dd9da2f2c3db84f6b02c13
    spec:
      serviceAccountName: shardwell-volumes
      enableServiceLinks: false
      nodeSelector:
        kubernetes.io/os: linux
      securityContext: {runAsNonRoot: true, runAsUser: 65532, runAsGroup: 65532, fsGroup: 65532}
      containers:
        - name: csi-controller
          image: ghcr.io/shardwell/shardwell:0.9.0
          imagePullPolicy: IfNotPresent
          command: [/usr/bin/shardwell-controller]
          args:
            - csi
            - --config=/etc/shardwell/config/csi.yaml
            - --nodes=shardwell-seeds.shardwell.svc:7947
            - --secret-file=/etc/shardwell/keyring/secret
            - --namespace=shardwell-records
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: POD_IP
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 10m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          volumeMounts:
            - {name: config, mountPath: /etc/shardwell/config, readOnly: true}
            - {name: keyring, mountPath: /etc/shardwell/keyring, readOnly: true}
            - {name: socket, mountPath: /csi}
        - name: provisioner
          image: registry.k8s.io/sig-storage/csi-provisioner:v6.4.1
          args:
            - --csi-address=/csi/csi.sock
            - --leader-election
            - --timeout=1h
            - --extra-create-metadata
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 10m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          volumeMounts:
            - {name: socket, mountPath: /csi}
        - name: resizer
          image: registry.k8s.io/sig-storage/csi-resizer:v2.3.1
          args:
            - --csi-address=/csi/csi.sock
            - --leader-election
            - --handle-volume-inuse-error=false
          resources:
            limits:
              memory: 1Gi
            requests:
              cpu: 10m
              memory: 32Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          volumeMounts:
            - {name: socket, mountPath: /csi}
      volumes:
        - name: socket
          emptyDir: {}
        - name: config
          configMap: {name: shardwell}
        - name: keyring
          secret: {secretName: shardwell-keyring, defaultMode: 0440}
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.shardwell.io
  labels:
    app.kubernetes.io/name: shardwell
    app.kubernetes.io/instance: shardwell
    app.kubernetes.io/version: "0.9.0"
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
  tokenRequests:
    - audience: sts.amazonaws.com
      expirationSeconds: 3600
