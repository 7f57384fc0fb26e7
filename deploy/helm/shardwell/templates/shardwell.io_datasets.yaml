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
