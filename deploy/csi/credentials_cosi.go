package csi

import (
	"encoding/json"
	"maps"
	"strings"
)

// The Secret of a COSI BucketAccess has one JSON document in API version v1alpha1, and separate
// keys in v1alpha2. Both formats are defined in Kubernetes enhancement proposal 1979.
const (
	cosiDocument   = "BucketInfo"
	cosiProtocol   = "COSI_PROTOCOL"
	cosiBucket     = "COSI_S3_BUCKET_ID"
	cosiAddressing = "COSI_S3_ADDRESSING_STYLE"
)

// cosiKeys maps the keys of v1alpha2 to those of a plain Secret.
var cosiKeys = map[string]string{
	"COSI_S3_ACCESS_KEY_ID":      secretAccessKey,
	"COSI_S3_ACCESS_SECRET_KEY":  secretSecretKey,
	"COSI_S3_ENDPOINT":           secretEndpoint,
	"COSI_S3_REGION":             secretRegion,
	"COSI_CERTIFICATE_AUTHORITY": secretCA,
}

// fromCOSI adds the keys of a plain Secret, and cosiBucket, to a copy of a COSI Secret. It returns
// other Secrets unchanged.
func fromCOSI(secrets map[string]string) (map[string]string, error) {
	plain := maps.Clone(secrets)
	switch {
	case secrets[cosiProtocol] != "" || secrets[cosiBucket] != "":
		for from, to := range cosiKeys {
			if value, ok := secrets[from]; ok {
				plain[to] = value
			}
		}
	case secrets[cosiDocument] != "":
		var info struct {
			Spec struct {
				BucketName string
				SecretS3   struct{ Endpoint, Region, AccessKeyID, AccessSecretKey string }
			}
		}
		if json.Unmarshal([]byte(secrets[cosiDocument]), &info) != nil { // the error could quote a key
			return nil, invalidf("%s in the Secret is not a COSI JSON document", cosiDocument)
		}
		s3 := info.Spec.SecretS3
		plain[secretAccessKey], plain[secretSecretKey] = s3.AccessKeyID, s3.AccessSecretKey
		plain[secretEndpoint], plain[secretRegion], plain[cosiBucket] = s3.Endpoint, s3.Region, info.Spec.BucketName
	default:
		return secrets, nil
	}
	if plain[secretAccessKey] == "" || plain[secretSecretKey] == "" {
		return nil, invalidf("the COSI Secret has no S3 keys: use protocol S3 and authentication type Key")
	}
	if endpoint := strings.TrimSpace(plain[secretEndpoint]); endpoint != "" && !strings.Contains(endpoint, "://") {
		plain[secretEndpoint] = "https://" + endpoint // COSI does not require a scheme
	}
	return plain, nil
}

// defaultBucket takes the bucket from a COSI Secret if the attributes name none. COSI generates
// bucket names, so a manifest cannot know them.
func defaultBucket(own, secrets map[string]string) error {
	if own[attrURI] != "" || own[attrBucket] != "" {
		return nil
	}
	plain, err := fromCOSI(secrets)
	own[attrBucket] = strings.TrimSpace(plain[cosiBucket])
	if err == nil && own[attrBucket] == "" && hasSecret(secrets) {
		return invalidf("the bucket is missing: set %s, or use the Secret of a COSI BucketAccess", attrURI)
	}
	return err
}
