package kubeapi

import (
	"context"
	"os"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	corev1 "k8s.io/api/core/v1"
	storagev1 "k8s.io/api/storage/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/shardwell/shardwell/deploy/api/v1alpha1"
	"github.com/shardwell/shardwell/deploy/csi/controller"
)

// Annotations of a PersistentVolumeClaim.
const (
	uriAnnotation     = "shardwell.io/uri"
	datasetAnnotation = "shardwell.io/dataset"
	secretAnnotation  = "shardwell.io/secret" // takes effect through a StorageClass template
)

// Secret implements [controller.Tenants].
func (c *Client) Secret(ctx context.Context, ref controller.Ref) (map[string]string, error) {
	secret, err := c.typed.CoreV1().Secrets(ref.Namespace).Get(ctx, ref.Name, metav1.GetOptions{})
	if err != nil {
		return nil, translate(err)
	}
	data := make(map[string]string, len(secret.Data))
	for key, value := range secret.Data {
		data[key] = string(value)
	}
	return data, nil
}

// Claim implements [controller.Tenants].
func (c *Client) Claim(ctx context.Context, ref controller.Ref, volumeName string) (claim controller.Claim, err error) {
	pvc, err := c.typed.CoreV1().PersistentVolumeClaims(ref.Namespace).Get(ctx, ref.Name, metav1.GetOptions{})
	if err != nil {
		return claim, err
	}
	// The claim may have been recreated with another class since the provisioner read it.
	if uid, ok := strings.CutPrefix(volumeName, "pvc-"); ok && uid != string(pvc.UID) {
		return claim, status.Error(codes.NotFound, "the claim was deleted")
	}
	class, err := c.class(ctx, pvc)
	if err != nil {
		return claim, err
	}
	claim.Secret = publishSecret(class, pvc, volumeName)
	claim.Restricted = len(class.AllowedTopologies) > 0
	secret := pvc.Annotations[secretAnnotation]
	switch uri, name := pvc.Annotations[uriAnnotation], pvc.Annotations[datasetAnnotation]; {
	case uri != "" && name != "":
		return claim, status.Errorf(codes.InvalidArgument, "set only one of the annotations %s and %s", uriAnnotation,
			datasetAnnotation)
	case uri != "":
		claim.Source = map[string]string{"uri": uri}
	case name != "":
		d, err := c.dataset(ctx, ref.Namespace, name)
		if err != nil {
			return claim, err
		}
		claim.Source = d.Spec.VolumeAttributes()
		if secret == "" {
			secret = string(d.Spec.Credentials.SecretName)
		}
		if claim.Secret != (controller.Ref{}) { // like an inline volume, a claim may use other credentials
			delete(claim.Source, "authenticationSource")
			delete(claim.Source, "roleArn")
		}
	}
	if secret != "" && claim.Secret != (controller.Ref{Namespace: ref.Namespace, Name: secret}) {
		return claim, status.Errorf(codes.InvalidArgument, "the StorageClass does not pass Secret %q to the volume: "+
			"use a class such as shardwell-secret and the annotation %s", secret, secretAnnotation)
	}
	return claim, nil
}

func (c *Client) dataset(ctx context.Context, namespace, name string) (d v1alpha1.Dataset, err error) {
	u, err := c.dynamic.Resource(
		v1alpha1.GroupVersion.WithResource("datasets"),
	).Namespace(
		namespace,
	).Get(ctx, name, metav1.GetOptions{})
	if err == nil {
		err = runtime.DefaultUnstructuredConverter.FromUnstructured(u.Object, &d)
	}
	return d, err
}

func (c *Client) class(ctx context.Context, pvc *corev1.PersistentVolumeClaim) (*storagev1.StorageClass, error) {
	name, ok := pvc.Annotations[corev1.BetaStorageClassAnnotation] // Kubernetes prefers it too
	if !ok && pvc.Spec.StorageClassName != nil {
		name = *pvc.Spec.StorageClassName
	}
	return c.typed.StorageV1().StorageClasses().Get(ctx, name, metav1.GetOptions{})
}

// publishSecret expands the node-publish Secret templates of the claim's StorageClass, which the
// provisioner validates but does not pass on. See
// https://kubernetes-csi.github.io/docs/secrets-and-credentials-storage-class.html.
func publishSecret(class *storagev1.StorageClass, pvc *corev1.PersistentVolumeClaim, volumeName string) controller.Ref {
	values := map[string]string{"pv.name": volumeName, "pvc.name": pvc.Name, "pvc.namespace": pvc.Namespace}
	for key, value := range pvc.Annotations {
		values["pvc.annotations['"+key+"']"] = value
	}
	expand := func(field string) string {
		return os.Expand(class.Parameters["csi.storage.k8s.io/node-publish-secret-"+field],
			func(key string) string { return values[key] })
	}
	return controller.Ref{Namespace: expand("namespace"), Name: expand("name")}
}
