package tenant

import (
	"slices"
	"strings"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/hubcache"
	"github.com/shardwell/shardwell/objstore/hf"
)

const hubScheme = "hf://"

// IsHub reports whether uri has the scheme hf.
func IsHub(uri string) bool { return strings.HasPrefix(uri, hubScheme) }

// HubCacheBuckets returns the bucket names in a volume with the option hubCache, or an error if one is invalid.
func HubCacheBuckets(r Request) ([]string, error) {
	cfg, err := config.Default().WithAttributes(map[string]string{
		"hubCache": "true", "hubRepo": r.Options["hubRepo"],
	})
	if err != nil {
		return nil, err
	}
	return hubcache.Parse(append([]string{r.URI}, cfg.HubRepos...))
}

// checkHubCache authorizes the node's identity for the repositories of a Hub cache, if r is one. A Hub
// cache shows every commit, so a rule for one revision is not enough.
func (p Policy) checkHubCache(r Request) error {
	if r.Options["hubCache"] != "true" {
		return nil
	}
	buckets, err := HubCacheBuckets(r)
	if err != nil {
		return err
	}
	p.NodeIdentity = slices.DeleteFunc(slices.Concat(p.NodeIdentity, p.NodeWrites), func(rule string) bool {
		return strings.Contains(rule, "@")
	})
	p.NodeWrites = nil
	for _, bucket := range buckets {
		repository, _, _ := strings.Cut(bucket, "@")
		if _, err := p.checkNodeIdentity(r.Namespace, hubScheme+repository+"/", false); err != nil {
			return err
		}
	}
	return nil
}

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
		return hubScheme + hf.Repository(bucket) + "@" + hf.Revision(bucket) + "/" + dir, nil
	}
	return hubScheme + hf.Repository(bucket) + "/" + dir, nil
}

// hubRuleCovers reports whether a result of parseHubRule allows a canonical URI. A rule without a revision
// allows any.
func hubRuleCovers(prefix, uri string) bool {
	bucket, dir, ok := hf.Split(strings.TrimPrefix(uri, hubScheme))
	repository := hubScheme + hf.Repository(bucket)
	return ok && (strings.HasPrefix(repository+"/"+dir, prefix) ||
		strings.HasPrefix(repository+"@"+hf.Revision(bucket)+"/"+dir, prefix))
}
