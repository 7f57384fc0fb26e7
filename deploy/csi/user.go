package csi

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
)

// userOptions lists the options of volumes that a local user may set. With an archive, the user's
// credentials would apply to it, and the directory would be written without any.
var userOptions = slices.DeleteFunc(slices.Concat(mountOptions, s3Options), func(key string) bool {
	return strings.HasPrefix(key, optArchive)
})

// AdmitUser implements [control.Users.Admit]. It applies the rules for volumes, with the caller's user ID
// as the namespace. The credentials must not be a web identity token. It performs no I/O.
func (p Policy) AdmitUser(req control.MountRequest) (control.MountRequest, error) {
	p.users = true
	spec, err := userSpec(req)
	if err != nil {
		return control.MountRequest{}, err
	}
	if req.Credentials.Given() {
		err = p.admitWithCredentials(&spec)
	} else {
		err = p.admitURI(&spec, nil, nil)
	}
	if err != nil {
		return control.MountRequest{}, err
	}
	req.URI = spec.uri
	req.Options = spec.options
	req.Options["allowOther"] = "false" // the node may have another default
	req.Tenant = auth.Tenant{Name: auth.UserName(req.Caller.UID)}
	return req, nil
}

// userSpec validates the URI and the options of req, and spells them as a volume would.
func userSpec(req control.MountRequest) (volumeSpec, error) {
	if hasControl(req.URI) {
		return volumeSpec{}, invalidf("the URI contains a control character")
	}
	uri, err := canonicalURI(req.URI)
	if err != nil {
		return volumeSpec{}, err
	}
	if schemeOf(uri) == "file" {
		return volumeSpec{}, invalidf("only root may mount file:// on a shared node, because the node would read " +
			"it without regard to the user's file permissions: read the directory itself, or have root mount it")
	}
	options := make(map[string]string)
	maps.Copy(options, req.Options)
	if isCloud(uri) {
		key := config.EndpointKey(schemeOf(uri))
		if endpoint, ok := options[key]; ok {
			options["endpoint"] = endpoint
			delete(options, key)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(options)) {
		if !slices.Contains(userOptions, key) {
			return volumeSpec{}, invalidf("only root may set option %q on a shared node: remove it", key)
		}
	}
	if err := checkOptions(options, uri); err != nil {
		return volumeSpec{}, err
	}
	if !regionPattern.MatchString(options["region"]) {
		return volumeSpec{}, invalidf("region %q may contain only letters, digits, - and _", options["region"])
	}
	if err := normalizeUserOptions(options, req.Caller); err != nil {
		return volumeSpec{}, err
	}
	return volumeSpec{uri: uri, namespace: fmt.Sprint(req.Caller.UID), options: options}, nil
}

// normalizeUserOptions gives each option that the policy compares one spelling, and sets the owner.
func normalizeUserOptions(options map[string]string, caller control.Caller) error {
	for _, key := range []string{"anonymous", "hubCache", "writable"} {
		enabled, err := strconv.ParseBool(cmp.Or(options[key], "false"))
		if err != nil {
			return invalidf("option %q must be true or false", key)
		}
		delete(options, key)
		if enabled {
			options[key] = "true"
		}
	}
	for key, id := range map[string]uint32{"uid": caller.UID, "gid": caller.GID} {
		own := fmt.Sprint(id)
		if given := cmp.Or(options[key], "-1"); given != "-1" && given != own {
			return invalidf("only root may set another %s than the user's on a shared node: remove it", key)
		}
		options[key] = own
	}
	return nil
}

// admitWithCredentials is like admitURI for credentials that do not come from a Secret. The node checks
// that they are of the right kind for the URI.
func (p Policy) admitWithCredentials(spec *volumeSpec) error {
	spec.access.source = authSecret
	if isCloud(spec.uri) {
		return cmp.Or(p.checkCloudEndpoint(schemeOf(spec.uri), spec.options, false), p.checkNamespace(spec))
	}
	return cmp.Or(p.checkEndpoint(spec.options, false), p.checkNamespace(spec))
}

// tenant names a tenant in messages.
func (p Policy) tenant(namespace string) string {
	if p.users {
		return "user " + namespace
	}
	return fmt.Sprintf("namespace %q", namespace)
}

// noun names what the tenants request.
func (p Policy) noun() string {
	if p.users {
		return "mount"
	}
	return "volume"
}

// setting names the place where the administrator sets a flag.
func (p Policy) setting(flag string) string {
	if p.users {
		return "the node's --" + flag
	}
	return fmt.Sprintf("the chart value csi.config.%s (--%s)", camel(flag), flag)
}
