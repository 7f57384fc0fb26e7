package tenant

import (
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore/origin"
)

// OptionArchive is the option that names a bucket prefix. Changes to a file:// volume are copied to that prefix.
const OptionArchive = "archive"

// mountOptions and S3Options list the options that a volume may set. An option that names a file on
// the node, redirects requests or consumes shared resources without a bound must not be added.
var (
	mountOptions = []string{
		"backgroundFill", "cachePolicy", "closeTimeout", "consistency", "dirMode", "durability", "fileMode", "gid",
		"atomicFiles", "lazyAppends", "prefetch", "prefetchShards", "quota", "uid", "verifyReads", "writable",
		"unshared", "allowEmpty", OptionArchive,
	}
	S3Options = []string{
		"addressing", "anonymous", "endpoint", "region", "requesterPays", "snapshot", "sse", "sseKmsKeyId",
	}
)

// cloudOptions lists the options in S3Options that gs:// and az:// volumes may also set.
var cloudOptions = []string{"anonymous", "endpoint", "snapshot"}

// Scheme returns the part of uri before "://".
func Scheme(uri string) string {
	scheme, _, _ := strings.Cut(uri, "://")
	return scheme
}

// IsCloud reports whether uri has the scheme gs or az.
func IsCloud(uri string) bool { return origin.Provider(Scheme(uri)) != nil }

// regionPattern keeps a region from changing the host name that it becomes part of.
var regionPattern = regexp.MustCompile(`^[A-Za-z0-9_-]{0,64}$`)

// HasControl reports whether s contains a control character.
func HasControl(s string) bool { return strings.ContainsFunc(s, unicode.IsControl) }

// IsS3 reports whether uri has the scheme s3.
func IsS3(uri string) bool { return strings.HasPrefix(uri, "s3://") }

// IsOption reports whether key is a valid option for at least one kind of volume.
func IsOption(key string) bool {
	return slices.Contains(mountOptions, key) || slices.Contains(S3Options, key)
}

// CheckOptions returns an *[Error] if any of the options is not allowed for a volume with the given URI. callerOptions
// names further options that the caller handles itself and has removed from the map. They are used only in the error
// message for an unknown option, which lists all valid options.
func CheckOptions(options map[string]string, uri string, callerOptions ...string) error {
	for _, key := range slices.Sorted(maps.Keys(options)) {
		switch {
		case slices.Contains(mountOptions, key):
		case !slices.Contains(S3Options, key):
			return invalidf("option %q is not supported for volumes: use %s",
				key, strings.Join(slices.Concat(callerOptions, mountOptions, S3Options), ", "))
		case IsCloud(uri) && slices.Contains(cloudOptions, key):
		case !IsS3(uri):
			return invalidf("option %q applies only to s3:// volumes", key)
		}
		if options[key] == "" || HasControl(options[key]) {
			return invalidf("option %q is empty or contains a control character", key)
		}
	}
	// BUCKET.HOST is not on the allow-list, and a tenant may own that name as a Service or Ingress.
	if options["addressing"] == "virtual" {
		return invalidf(
			`a volume cannot force virtual-hosted addressing: use "auto", or set the chart value config.addressing`)
	}
	// A path would name a file on the node.
	if snapshot, ok := options["snapshot"]; ok && !strings.HasPrefix(snapshot, Scheme(uri)+"://") {
		return invalidf("option \"snapshot\" must have the form %s://BUCKET/KEY", Scheme(uri))
	}
	return nil
}

// OptionName converts a flag name to an attribute name: file-mode becomes fileMode.
func OptionName(name string) string {
	parts := strings.Split(name, "-")
	for i, p := range parts[1:] {
		if p != "" {
			parts[i+1] = strings.ToUpper(p[:1]) + p[1:]
		}
	}
	return strings.Join(parts, "")
}

// CanonicalURI validates the URI of a directory and returns it in canonical form. It returns an error for dot segments,
// which a server or proxy could resolve to a location outside an allowed prefix.
func CanonicalURI(uri string) (string, error) {
	for segment := range strings.FieldsFuncSeq(uri, func(r rune) bool { return r == '/' || r == '\\' }) {
		if segment == "." || segment == ".." {
			return "", invalidf("%q contains the path segment %q", uri, segment)
		}
	}
	u, err := config.ParseURI(uri)
	if err != nil {
		return "", err
	}
	if u.Prefix != "" && !strings.HasSuffix(u.Prefix, "/") {
		u.Prefix += "/"
	}
	return u.String(), nil
}

// CheckRegion returns an *[Error] if region is not safe as part of a host name.
func CheckRegion(region string) error {
	if !regionPattern.MatchString(region) {
		return invalidf("region %q may contain only letters, digits, - and _", region)
	}
	return nil
}
