package tenant

import (
	"strings"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/hf"
)

const hubScheme = "hf://"

// IsHub reports whether uri has the scheme hf.
func IsHub(uri string) bool { return strings.HasPrefix(uri, hubScheme) }

// parseHubRule returns the prefix of a rule for the Hub, a type of repository, an organization, a repository
// or a revision. The prefix always names the type, so that a rule for all models covers no datasets.
func parseHubRule(uri string) (string, error) {
	if uri == hubScheme {
		return uri, nil
	}
	if group, ok := hf.Group(strings.TrimPrefix(uri, hubScheme)); ok {
		return hubScheme + group, nil
	}
	uri, err := CanonicalURI(uri)
	if err != nil {
		return "", err
	}
	bucket, dir, _ := hf.Split(strings.TrimPrefix(uri, hubScheme))
	if strings.Contains(bucket, "@") {
		return hubScheme + hf.Repository(bucket) + "@" + objstore.Revision(bucket) + "/" + dir, nil
	}
	return hubScheme + hf.Repository(bucket) + "/" + dir, nil
}

// hubRuleCovers reports whether a result of parseHubRule allows a canonical URI. A rule without a revision
// allows any.
func hubRuleCovers(prefix, uri string) bool {
	bucket, dir, ok := hf.Split(strings.TrimPrefix(uri, hubScheme))
	repository := hubScheme + hf.Repository(bucket)
	return ok && (strings.HasPrefix(repository+"/"+dir, prefix) ||
		strings.HasPrefix(repository+"@"+objstore.Revision(bucket)+"/"+dir, prefix))
}
