package tenant

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/mount"
)

// userOptions lists the volume options that a local user may set. It excludes the archive options: the user's
// credentials would apply to the archive, so the directory would be written without any.
var userOptions = slices.DeleteFunc(slices.Concat(mountOptions, S3Options), func(key string) bool {
	return strings.HasPrefix(key, OptionArchive)
})

// AdmitUser implements [control.Users.Admit]. It authorizes a local user's mount request, and returns the request in
// canonical form. It applies the same rules as for volumes, with the caller's user ID as the namespace. The credentials
// must not be a web identity token. It performs no I/O.
func (p Policy) AdmitUser(req mount.Request) (mount.Request, error) {
	p.users = true
	spec, err := userSpec(req)
	if err != nil {
		return mount.Request{}, err
	}
	spec.OwnCredentials = req.Credentials.Given() // the node checks that they suit the URI
	if _, err := p.Check(spec); err != nil {
		return mount.Request{}, err
	}
	req.URI = spec.URI
	req.Options = spec.Options
	req.Options["allowOther"] = "false" // the node may have another default
	req.Tenant = auth.Tenant{Name: auth.UserName(req.Caller.UID)}
	return req, nil
}

// userSpec validates the URI and the options of req, and spells them as a volume would.
func userSpec(req mount.Request) (Request, error) {
	if HasControl(req.URI) {
		return Request{}, invalidf("the URI contains a control character")
	}
	uri, err := CanonicalURI(req.URI)
	if err != nil {
		return Request{}, err
	}
	if Scheme(uri) == "file" {
		return Request{}, invalidf("only root may mount file:// on a shared node, because the node would read " +
			"it without regard to the user's file permissions: read the directory itself, or have root mount it")
	}
	options := make(map[string]string)
	maps.Copy(options, req.Options)
	if IsCloud(uri) {
		key := config.EndpointKey(Scheme(uri))
		if endpoint, ok := options[key]; ok {
			options["endpoint"] = endpoint
			delete(options, key)
		}
	}
	for _, key := range slices.Sorted(maps.Keys(options)) {
		if !slices.Contains(userOptions, key) {
			return Request{}, invalidf("only root may set option %q on a shared node: remove it", key)
		}
	}
	if err := CheckOptions(options, uri); err != nil {
		return Request{}, err
	}
	if err := CheckRegion(options["region"]); err != nil {
		return Request{}, err
	}
	if err := normalizeUserOptions(options, req.Caller); err != nil {
		return Request{}, err
	}
	return Request{URI: uri, Namespace: fmt.Sprint(req.Caller.UID), Options: options}, nil
}

// normalizeUserOptions gives each option that the policy compares one spelling, and sets the owner.
func normalizeUserOptions(options map[string]string, caller auth.Caller) error {
	for _, key := range []string{"anonymous", "writable"} {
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
	return fmt.Sprintf("the chart value csi.config.%s (--%s)", OptionName(flag), flag)
}
