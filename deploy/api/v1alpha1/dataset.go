package v1alpha1

import (
	"maps"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// Condition types of a Dataset.
const (
	// ConditionReady is true if the latest verification found every requested copy in the cache.
	// It stays true while nodes restart, and ignores refused zones if some zone is admitted.
	ConditionReady = "Ready"
	// ConditionRefreshed is true if the latest attempt to list the source succeeded.
	ConditionRefreshed = "Refreshed"
	// ConditionZonesAdmitted is false, and names the zones, if some cannot hold their copies. A cluster without
	// zones does not have it.
	ConditionZonesAdmitted = "ZonesAdmitted"
)

// A Dataset is a directory in an object store that Shardwell loads into its cache and keeps there.
//
// +kubebuilder:object:root=true
// +kubebuilder:subresource:status
// +kubebuilder:metadata:annotations="helm.sh/resource-policy=keep"
// +kubebuilder:printcolumn:name=Size,type=string,JSONPath=`.status.size`
// +kubebuilder:printcolumn:name="Cached%",type=integer,JSONPath=`.status.cachedPercent`
// +kubebuilder:printcolumn:name=Ready,type=string,JSONPath=`.status.conditions[?(@.type=="Ready")].status`
// +kubebuilder:printcolumn:name=Reason,type=string,JSONPath=`.status.conditions[?(@.type=="Ready")].reason`
// +kubebuilder:printcolumn:name=Age,type=date,JSONPath=`.metadata.creationTimestamp`
// +kubebuilder:printcolumn:name=Objects,type=integer,JSONPath=`.status.objects`,priority=1
// +kubebuilder:printcolumn:name=Nodes,type=integer,JSONPath=`.status.nodes`,priority=1
// +kubebuilder:printcolumn:name=Source,type=string,JSONPath=`.spec.source.uri`,priority=1
// +kubebuilder:validation:XValidation:rule="size(self.metadata.name) <= 63",message="the name must have at most 63 characters, because it is part of a node label"
type Dataset struct {
	metav1.TypeMeta   `json:",inline"`
	metav1.ObjectMeta `json:"metadata,omitempty"`

	Spec DatasetSpec `json:"spec"`
	// +optional
	Status DatasetStatus `json:"status,omitzero"`
}

// DatasetList is a list of Datasets.
//
// +kubebuilder:object:root=true
type DatasetList struct {
	metav1.TypeMeta `json:",inline"`
	metav1.ListMeta `json:"metadata,omitempty"`

	Items []Dataset `json:"items"`
}

// DatasetSpec describes what to cache and where.
//
// +kubebuilder:validation:XValidation:rule="has(self.source.uri) || has(self.credentials) && has(self.credentials.secretName)",message="source.uri is required unless credentials.secretName names a COSI Secret"
// +kubebuilder:validation:XValidation:rule="!has(self.credentials) || !has(self.source.uri) || self.source.uri.matches('^(s3|gs|az|hf)://')",message="credentials apply only to object stores and hf://"
type DatasetSpec struct {
	// Source locates the objects. It cannot be changed, because volumes refer to it.
	// +kubebuilder:validation:XValidation:rule="self == oldSelf",message="source is immutable: create another Dataset"
	// +kubebuilder:default={}
	// +optional
	Source Source `json:"source"`

	// Credentials give access to the source. Without them, the Dataset uses the nodes' identity,
	// which the administrator must allow for this namespace.
	// +optional
	Credentials Credentials `json:"credentials,omitzero"`

	// Warm selects the placement and retention of the cached data.
	// +kubebuilder:default={}
	// +optional
	Warm WarmPolicy `json:"warm,omitzero"`
}

// Source locates a directory.
//
// +kubebuilder:validation:XValidation:rule="!has(self.uri) || !has(self.prefix)",message="set only one of uri and prefix"
// +kubebuilder:validation:XValidation:rule="!has(self.uri) || self.uri.matches('^(s3|gs|az)://') || !(has(self.endpoint) || has(self.region) || has(self.requesterPays))",message="endpoint, region and requesterPays apply only to object stores"
type Source struct {
	// URI is s3://BUCKET/PREFIX, hf://OWNER/REPOSITORY or file:///DIR. It is not a pattern.
	// gs:// and az:// have the form of s3://.
	// +kubebuilder:validation:XValidation:rule="self.matches('^((s3|gs|az)://[A-Za-z0-9][A-Za-z0-9._-]*(/.*)?|hf://[^/]+/.+|file:///.*)$')",message="must have the form s3://BUCKET/PREFIX, hf://OWNER/REPOSITORY or file:///DIR"
	URI Path `json:"uri,omitempty"`

	// Prefix is a directory in the bucket that a COSI Secret names. It defaults to the whole bucket.
	Prefix Path `json:"prefix,omitempty"`

	// Endpoint is the URL of the service. It defaults to the Secret's, and then to the nodes'.
	// +kubebuilder:validation:MaxLength=300
	// +kubebuilder:validation:Pattern=`^https?://([A-Za-z0-9_.-]+|\[[0-9A-Fa-f:.]+\])(:[0-9]+)?(/[a-z0-9]+)?/?$`
	Endpoint string `json:"endpoint,omitempty"`

	// Region is the S3 region. It defaults to the Secret's, and then to the nodes'.
	// +kubebuilder:validation:Pattern=`^[A-Za-z0-9_-]{1,64}$`
	Region string `json:"region,omitempty"`

	// RequesterPays accepts the charges of a Requester Pays bucket.
	RequesterPays bool `json:"requesterPays,omitempty"`
}

// A Path is a slash-separated name.
//
// +kubebuilder:validation:MaxLength=1024
// +kubebuilder:validation:XValidation:rule="!self.matches('(^|/)[.][.]?(/|$)|[[:cntrl:]]')",message="must not contain control characters or the segments . and .."
type Path string

// An ObjectName refers to an object in the Dataset's namespace.
//
// +kubebuilder:validation:MaxLength=253
// +kubebuilder:validation:Pattern=`^[a-z0-9]([-.a-z0-9]*[a-z0-9])?$`
type ObjectName string

// Credentials names either a Secret or a service account.
//
// +kubebuilder:validation:XValidation:rule="has(self.secretName) != has(self.serviceAccountName)",message="set exactly one of secretName and serviceAccountName"
// +kubebuilder:validation:XValidation:rule="!has(self.roleArn) || has(self.serviceAccountName)",message="roleArn requires serviceAccountName"
type Credentials struct {
	// SecretName is a Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or the Secret of a
	// COSI BucketAccess. For an hf:// source, it has HF_TOKEN.
	SecretName ObjectName `json:"secretName,omitempty"`

	// ServiceAccountName is a service account whose token STS exchanges for keys. A Role in the
	// namespace must allow the controller to create its tokens.
	ServiceAccountName ObjectName `json:"serviceAccountName,omitempty"`

	// RoleARN is the role that the service account assumes.
	// +kubebuilder:validation:MaxLength=2048
	RoleARN string `json:"roleArn,omitempty"`
}

// WarmPolicy describes the cached copies of a Dataset.
//
// +kubebuilder:validation:XValidation:rule="!has(self.replicas) || !has(self.everyNode) || !self.everyNode",message="set only one of replicas and everyNode"
type WarmPolicy struct {
	// Replicas is the number of copies in each zone, which are spread over its nodes. The default is 1.
	// +kubebuilder:validation:Minimum=1
	// +kubebuilder:validation:Maximum=5
	Replicas int32 `json:"replicas,omitempty"`

	// EveryNode stores a full copy on each node.
	EveryNode bool `json:"everyNode,omitempty"`

	// NodeSelector restricts the Dataset to the zones of the nodes with matching labels, and everyNode
	// to those nodes.
	NodeSelector *NodeSelector `json:"nodeSelector,omitempty"`

	// Pin gives the data the highest cache priority. Otherwise it has that of a mounted volume.
	Pin bool `json:"pin,omitempty"`

	// RefreshInterval is the time between listings of the source, from 10s to 24h. Each listing
	// starts loading the new and changed objects.
	// +kubebuilder:default="1h"
	// +kubebuilder:validation:XValidation:rule="duration(self) >= duration('10s') && duration(self) <= duration('24h')",message="must be between 10s and 24h"
	// +optional
	RefreshInterval metav1.Duration `json:"refreshInterval,omitzero"`
}

// A NodeSelector is a label selector with bounds, which let the API server validate it.
type NodeSelector struct {
	// MatchLabels lists labels that a node must have.
	// +kubebuilder:validation:MaxProperties=16
	// +kubebuilder:validation:XValidation:rule="self.all(k, k.matches('^([a-z0-9.-]+/)?[A-Za-z0-9_.-]{1,63}$'))",message="keys must be label names"
	MatchLabels map[string]LabelValue `json:"matchLabels,omitempty"`

	// MatchExpressions lists requirements that a node must meet.
	// +kubebuilder:validation:MaxItems=16
	MatchExpressions []Requirement `json:"matchExpressions,omitempty"`
}

// A Requirement is a condition on one label.
//
// +kubebuilder:validation:XValidation:rule="self.operator in ['In', 'NotIn'] ? has(self.values) : !has(self.values)",message="In and NotIn require values, and the other operators allow none"
type Requirement struct {
	// +kubebuilder:validation:Pattern=`^([a-z0-9.-]{1,253}/)?[A-Za-z0-9_.-]{1,63}$`
	Key string `json:"key"`
	// +kubebuilder:validation:Enum=In;NotIn;Exists;DoesNotExist
	Operator metav1.LabelSelectorOperator `json:"operator"`
	// +kubebuilder:validation:MinItems=1
	// +kubebuilder:validation:MaxItems=256
	Values []LabelValue `json:"values,omitempty"`
}

// A LabelValue is the value of a node label.
//
// +kubebuilder:validation:MaxLength=63
// +kubebuilder:validation:Pattern=`^([A-Za-z0-9]([A-Za-z0-9_.-]*[A-Za-z0-9])?)?$`
type LabelValue string

// DatasetStatus is the result of the latest verification.
type DatasetStatus struct {
	// ObservedGeneration is the generation of the spec that the status describes.
	ObservedGeneration int64 `json:"observedGeneration,omitempty"`

	// Conditions has the types Ready, Refreshed and ZonesAdmitted.
	// +listType=map
	// +listMapKey=type
	Conditions []metav1.Condition `json:"conditions,omitempty"`

	// Objects is the number of objects in the latest listing.
	Objects int64 `json:"objects,omitempty"`
	// Bytes is the size of one copy.
	Bytes int64 `json:"bytes,omitempty"`
	// Size is the size of one copy, rounded for display.
	Size string `json:"size,omitempty"`
	// CachedPercent is the cached share of all requested copies, rounded down.
	// +optional
	CachedPercent int32 `json:"cachedPercent"`

	// Nodes is the number of nodes that hold some of the data.
	Nodes int32 `json:"nodes,omitempty"`
	// Zones lists the zones that the Dataset covers.
	// +listType=map
	// +listMapKey=name
	Zones []Zone `json:"zones,omitempty"`
	// NodeLabel is the key of the label on the nodes that hold a full copy. It requires everyNode.
	NodeLabel string `json:"nodeLabel,omitempty"`
}

// A Zone describes the cached data in one topology zone.
type Zone struct {
	Name string `json:"name"`
	// Percent is the cached share of the zone's copies, rounded down.
	Percent int32 `json:"percent"`
}

// VolumeAttributes returns the CSI attributes of a volume with the same source and kind of
// credentials.
func (s *DatasetSpec) VolumeAttributes() map[string]string {
	attributes := map[string]string{
		"uri": string(s.Source.URI), "prefix": string(s.Source.Prefix),
		"endpoint": s.Source.Endpoint, "region": s.Source.Region,
		"authenticationSource": "driver", "roleArn": s.Credentials.RoleARN,
	}
	switch {
	case s.Credentials.SecretName != "":
		attributes["authenticationSource"] = "secret"
	case s.Credentials.ServiceAccountName != "":
		attributes["authenticationSource"] = "pod"
	}
	if s.Source.RequesterPays {
		attributes["requesterPays"] = "true"
	}
	maps.DeleteFunc(attributes, func(_, value string) bool { return value == "" })
	return attributes
}
