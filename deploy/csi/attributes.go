package csi

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/tenant"
)

// Attributes that the driver interprets. All others are mount options with their YAML names.
const (
	attrBucket       = "bucketName"
	attrPrefix       = "prefix"               // key prefix within the bucket
	attrURI          = "uri"                  // alternative to bucketName and prefix
	attrMountOptions = "mountOptions"         // mount(8) syntax, for inline volumes
	attrAuth         = "authenticationSource" // "driver", "secret" or "pod"
	attrCacheSize    = "cacheSize"            // alias for quota
	attrRole         = "roleArn"              // requires authenticationSource "pod"
)

// Attributes that Kubernetes adds, and limits on all attributes.
const (
	kubePrefix        = "csi.storage.k8s.io/"
	kubeProvisioner   = "storage.kubernetes.io/"
	kubeNamespace     = kubePrefix + "pod.namespace"
	kubePod           = kubePrefix + "pod.name"
	kubePodUID        = kubePrefix + "pod.uid"
	kubeServiceAcct   = kubePrefix + "serviceAccount.name"
	kubeTokens        = kubePrefix + "serviceAccount.tokens"
	maxAttributes     = 128 // per volume
	maxAttributeBytes = 64 << 10
)

// ownAttributes are the attributes that split separates from the mount options.
var ownAttributes = []string{attrBucket, attrPrefix, attrURI, attrMountOptions, attrAuth, attrRole}

// impliedFlags are mount(8) flags that already describe every volume.
var impliedFlags = []string{
	"nosuid", "nodev", "noatime", "relatime", "nodiratime", "allow-other", "allow_other", "default_permissions",
}

// mountpointOptions maps common options of Mountpoint's CSI driver to their Shardwell equivalents.
var mountpointOptions = map[string]string{
	"allow-delete":     "writable",
	"allow-overwrite":  "writable",
	"endpoint-url":     "endpoint",
	"force-path-style": "addressing=path",
	"metadata-ttl":     "consistency",
	"no-sign-request":  "anonymous",
	"prefix":           "the volume attribute prefix",
	"read-only":        "ro",
}

// split separates the driver's attributes from mount options.
func split(attributes map[string]string) (own, options map[string]string, err error) {
	own = map[string]string{}
	options = map[string]string{}
	total := 0
	for key, value := range attributes {
		total += len(key) + len(value)
	}
	if len(attributes) > maxAttributes || total > maxAttributeBytes {
		return nil, nil, invalidf("volume attributes exceed the limit of %d entries or %d bytes", maxAttributes,
			maxAttributeBytes)
	}
	for _, key := range slices.Sorted(maps.Keys(attributes)) {
		value := attributes[key]
		switch {
		case strings.HasPrefix(key, kubePrefix), strings.HasPrefix(key, kubeProvisioner):
		case slices.Contains(ownAttributes, key):
			if tenant.HasControl(value) {
				return nil, nil, invalidf("volume attribute %q contains a control character", key)
			}
			own[key] = value
		case key == attrCacheSize:
			if _, both := attributes["quota"]; both {
				return nil, nil, invalidf("volume attributes %q and %q are aliases: set only one", attrCacheSize,
					"quota")
			}
			options["quota"] = value
		case key == "allowOther" && value == "true": // as every volume does
		case key == "bucket":
			return nil, nil, invalidf("unknown volume attribute %q: did you mean %q?", key, attrBucket)
		default:
			options[key] = value
		}
	}
	return own, options, nil
}

// addMountOptions adds options in mount(8) syntax, such as "uid=1000,file-mode=0440". It accepts
// both flag and attribute spellings, and a space in place of "=".
func addMountOptions(options map[string]string, flags []string) error {
	for _, flag := range flags {
		for one := range strings.SplitSeq(flag, ",") {
			one = strings.TrimLeft(strings.TrimSpace(one), "-")
			if one == "" || slices.Contains(impliedFlags, one) {
				continue
			}
			name, value := one, "true"
			if i := strings.IndexAny(one, "= \t"); i >= 0 {
				name = one[:i]
				value = strings.TrimSpace(one[i+1:])
			}
			key := tenant.OptionName(name)
			switch have, twice := options[key]; {
			case name == "rw":
				return invalidf("mount option %q: volumes are read-only unless the attribute writable is true", name)
			case mountpointOptions[name] != "":
				return invalidf("mount option %q is not supported: use %s", name, mountpointOptions[name])
			case twice && have != value:
				return invalidf("mount option %q is given twice, as %q and %q", name, have, value)
			case !tenant.IsOption(key):
				key = name // so that the refusal spells it as the volume does
			}
			options[key] = value
		}
	}
	return nil
}

// uriOf returns the canonical URI of the volume's dataset.
func uriOf(own map[string]string) (string, error) {
	uri, bucket, prefix := own[attrURI], own[attrBucket], own[attrPrefix]
	switch {
	case uri != "" && (bucket != "" || prefix != ""):
		return "", invalidf("volume attribute %q excludes %q and %q: set only one form", attrURI, attrBucket,
			attrPrefix)
	case uri == "" && bucket == "":
		return "", invalidf("volume attribute %q is missing", attrBucket)
	case uri == "" && strings.Contains(bucket, "/"):
		return "", invalidf("volume attribute %q: %q is not a bucket name: put the path in %q", attrBucket, bucket,
			attrPrefix)
	case uri == "":
		uri = "s3://" + bucket + "/" + strings.TrimPrefix(prefix, "/")
	}
	return tenant.CanonicalURI(uri)
}

// complete applies the Pod's fsGroup and the defaults, and validates the options.
func complete(options map[string]string, group string) (map[string]string, error) {
	if err := tenant.CheckRegion(options["region"]); err != nil {
		return nil, err
	}
	if group != "" {
		n, err := strconv.ParseUint(group, 10, 31)
		if err != nil {
			return nil, invalidf("volume_mount_group %q is not a numeric group ID", group)
		}
		if have, given := options["gid"]; given && have != group {
			return nil, invalidf("volume attribute gid=%s conflicts with the Pod's fsGroup %d: set only one", have, n)
		}
		options["gid"] = fmt.Sprint(n)
	}
	for _, id := range []string{"uid", "gid"} {
		if have, given := options[id]; !given || have == "-1" {
			options[id] = "0"
		}
	}
	if options["writable"] == "true" { // like an emptyDir, usable by any user in the Pod
		options["fileMode"] = cmp.Or(options["fileMode"], "0666")
		options["dirMode"] = cmp.Or(options["dirMode"], "0777")
	}
	options["allowOther"] = "true" // Pods do not run as the mounting user
	if _, err := config.Default().WithAttributes(options); err != nil {
		return nil, err
	}
	return options, nil
}
