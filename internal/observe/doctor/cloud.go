package doctor

import (
	"errors"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/origin"
)

// cloudAdvice has the remedies for gs:// and az://, by scheme.
var cloudAdvice = map[string]struct{ credentials, role, location string }{
	chunk.SchemeGCS: {
		"set GOOGLE_APPLICATION_CREDENTIALS, give the machine a service account, or use --anonymous",
		"roles/storage.objectViewer, or objectUser to write", "the bucket name and --gcs-endpoint",
	},
	chunk.SchemeAzure: {
		"set AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN, give the machine an identity, or use --anonymous",
		"Storage Blob Data Reader, or Contributor to write",
		"the container name, and AZURE_STORAGE_ACCOUNT or --azure-endpoint",
	},
}

func (t target) isCloud() bool { return t.uri != nil && t.uri.Cloud != "" }

// checkCloudIdentity is like checkIdentity for gs:// and az://. The listing shows whether a token is issued.
func (t target) checkCloudIdentity(r *checklist) bool {
	provider := origin.Provider(t.uri.Cloud)
	id, err := provider.Identify()
	endpoint, endpointErr := auth.CloudConfig(t.options, t.uri.Cloud).URL()
	switch {
	case endpointErr != nil:
		r.fail("identity", "%v", endpointErr).fix(t.remedy(endpointErr, ""))
		return false
	case t.creds.Given():
		r.ok("identity", "%s credentials from this command's settings at %s", provider.Name(), endpoint)
	case t.options.Anonymous:
		r.ok("identity", "anonymous at %s", endpoint)
	case err != nil:
		r.fail("identity", "%v", err).fix(t.remedy(err, ""))
		return false
	default:
		r.ok("identity", "%s credentials from %s at %s", provider.Name(), id.Source, endpoint)
	}
	return true
}

func cloudRemedy(scheme string, err error) string {
	advice := cloudAdvice[scheme]
	switch {
	case errors.Is(err, objstore.ErrClockSkew):
		return syncClock
	case errors.Is(err, objstore.ErrCredentials):
		return advice.credentials
	case errors.Is(err, objstore.ErrPermission):
		return "grant this identity the role " + advice.role
	case errors.Is(err, objstore.ErrThrottled):
		return "lower --max-origin-requests or try again later"
	case errors.Is(err, objstore.ErrNoBucket):
		return "check " + advice.location
	}
	return "check " + advice.location + ", --proxy and --ca-file, and that the origin is up"
}
