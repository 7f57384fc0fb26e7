package controller

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	authenticationv1 "k8s.io/api/authentication/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"

	"github.com/shardwell/shardwell/deploy/api/v1alpha1"
	"github.com/shardwell/shardwell/deploy/csi"
	"github.com/shardwell/shardwell/internal/api/kubernetes"
)

// admit loads the credentials of ds from its own namespace and applies the policy for volumes.
func (r *reconciler) admit(
	ctx context.Context, ds *v1alpha1.Dataset, cached *token,
) (access kubernetes.Access, err error) {
	attributes := ds.Spec.VolumeAttributes()
	if account := string(ds.Spec.Credentials.ServiceAccountName); account != "" {
		if err := r.renewToken(ctx, ds, cached); err != nil {
			return access, credentialsError(err)
		}
		access, err = csi.AdmitToken(r.cfg.Policy, ds.Namespace, attributes, account, cached.value)
		return access, policyError(err)
	}
	data, err := r.readSecret(ctx, ds)
	if err != nil {
		return access, credentialsError(err)
	}
	access, err = csi.Admit(r.cfg.Policy, ds.Namespace, attributes, data)
	return access, policyError(err)
}

func credentialsError(err error) error {
	if apierrors.IsNotFound(err) || apierrors.IsForbidden(err) {
		return rejectf(reasonNoCredentials, "%v", err)
	}
	return err
}

func policyError(err error) error {
	switch status.Code(csi.ToStatus(err)) {
	case codes.OK:
		return nil
	case codes.PermissionDenied:
		return rejectf(reasonNotAllowed, "%v", err)
	}
	return rejectf(reasonInvalid, "%v", err)
}

// readSecret returns the data of the Dataset's Secret, or nil if it names none.
func (r *reconciler) readSecret(ctx context.Context, ds *v1alpha1.Dataset) (map[string]string, error) {
	name := types.NamespacedName{Namespace: ds.Namespace, Name: string(ds.Spec.Credentials.SecretName)}
	if name.Name == "" {
		return nil, nil
	}
	var secret corev1.Secret
	if err := r.api.Get(ctx, name, &secret); err != nil {
		return nil, err
	}
	if len(secret.Data) == 0 { // COSI creates the Secret before it grants access
		return nil, rejectf(reasonNoCredentials, "Secret %q is empty", name.Name)
	}
	data := make(map[string]string, len(secret.Data))
	for key, value := range secret.Data {
		data[key] = string(value)
	}
	return data, nil
}

// A token is a service account token that was requested for one generation of a Dataset.
type token struct {
	dataset    types.UID
	generation int64
	value      string
	renewAt    time.Time
}

// renewToken replaces t after half of its lifetime, or if ds has changed.
func (r *reconciler) renewToken(ctx context.Context, ds *v1alpha1.Dataset, t *token) error {
	if t.dataset == ds.UID && t.generation == ds.Generation && time.Now().Before(t.renewAt) {
		return nil
	}
	account := metav1.ObjectMeta{Namespace: ds.Namespace, Name: string(ds.Spec.Credentials.ServiceAccountName)}
	req := authenticationv1.TokenRequest{
		Spec: authenticationv1.TokenRequestSpec{Audiences: []string{r.cfg.Policy.Audience()}},
	}
	if err := r.api.SubResource("token").Create(ctx, &corev1.ServiceAccount{ObjectMeta: account}, &req); err != nil {
		return err
	}
	lifetime := time.Until(req.Status.ExpirationTimestamp.Time)
	*t = token{
		dataset:    ds.UID,
		generation: ds.Generation,
		value:      req.Status.Token,
		renewAt:    time.Now().Add(lifetime / 2),
	}
	return nil
}

// fingerprint identifies the source and credentials in a. A renewed token does not change it.
func fingerprint(a kubernetes.Access) string {
	a.Credentials.WebIdentityToken = ""
	text, _ := json.Marshal(a) // cannot fail
	return fmt.Sprintf("%x", sha256.Sum256(text))
}
