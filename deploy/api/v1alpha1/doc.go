// Package v1alpha1 defines the Dataset resource of the API group shardwell.io.
//
// Run "make generate" after changing a type. Field comments appear in "kubectl explain".
//
// +groupName=shardwell.io
// +kubebuilder:object:generate=true
package v1alpha1

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
)

//go:generate controller-gen object crd paths=. output:crd:dir=../../helm/shardwell/templates

// GroupVersion identifies the API.
var GroupVersion = schema.GroupVersion{Group: "shardwell.io", Version: "v1alpha1"}

// AddToScheme registers the API's types.
func AddToScheme(s *runtime.Scheme) {
	s.AddKnownTypes(GroupVersion, &Dataset{}, &DatasetList{})
	metav1.AddToGroupVersion(s, GroupVersion)
}
