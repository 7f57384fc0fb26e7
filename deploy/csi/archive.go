package csi

import (
	"strconv"
	"strings"

	"github.com/shardwell/shardwell/internal/tenant"
)

// resolveArchive validates the archive of a volume and makes its URI canonical. It must run before resolveWritable,
// which removes the option writable for a Pod that mounts the volume read-only.
func resolveArchive(options map[string]string, uri string) (err error) {
	writable, _ := strconv.ParseBool(options["writable"])
	switch {
	case options[tenant.OptionArchive] == "":
		return nil
	case !strings.HasPrefix(uri, "file://"):
		return invalidf("option %q applies only to file:// volumes", tenant.OptionArchive)
	case !writable:
		return invalidf(`option %q requires writable: "true"`, tenant.OptionArchive)
	}
	options[tenant.OptionArchive], err = tenant.CanonicalURI(options[tenant.OptionArchive])
	return err
}

// admit authorizes a volume and sets spec.access. It adds the settings in the Secret to spec.options.
// context holds all volume attributes, including the kubelet's.
//
// A writable volume with an archive is authorized twice. Its directory is checked with the node's identity. Its archive
// is checked as a writable volume with the volume's credentials and origin options.
func admit(p tenant.Policy, spec *volumeSpec, context, secrets map[string]string) error {
	if spec.options[tenant.OptionArchive] == "" {
		return admitURI(p, spec, context, secrets)
	}
	if spec.options["writable"] != "true" {
		return admitDirectory(p, spec)
	}
	directory := volumeSpec{uri: spec.uri, namespace: spec.namespace, options: map[string]string{"writable": "true"}}
	if err := admitURI(p, &directory, nil, nil); err != nil {
		return err
	}
	archive := volumeSpec{uri: spec.options[tenant.OptionArchive], namespace: spec.namespace, options: spec.options}
	if err := admitURI(p, &archive, context, secrets); err != nil {
		return err
	}
	spec.access = archive.access
	spec.access.dir = directory.access.dir
	return nil
}

// admitDirectory authorizes only the directory of a volume that has an archive. It removes the archive and
// the S3 options from spec.
func admitDirectory(p tenant.Policy, spec *volumeSpec) error {
	delete(spec.options, tenant.OptionArchive)
	for _, key := range tenant.S3Options {
		delete(spec.options, key)
	}
	return admitURI(p, spec, nil, nil)
}
