package kubernetes

import (
	"fmt"
	"maps"
	"slices"
	"strconv"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/api/kubernetes/kubernetespb"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
)

// encodeAccess returns a [config.Error] if the message cannot carry one of a's options.
func encodeAccess(a Access) (*kubernetespb.Access, error) {
	options, err := encodeOptions(a.Options)
	if err != nil {
		return nil, err
	}
	return &kubernetespb.Access{
		Uri:         []byte(a.URI),
		Options:     options,
		Credentials: control.EncodeCredentials(a.Credentials),
		Tenant:      encodeTenant(a.Tenant),
		Ca:          []byte(a.CA),
	}, nil
}

func decodeAccess(m *kubernetespb.Access) Access {
	return Access{
		URI:         string(m.GetUri()),
		Options:     decodeOptions(m.GetOptions()),
		Credentials: control.DecodeCredentials(m.GetCredentials()),
		Tenant:      decodeTenant(m.GetTenant()),
		CA:          string(m.GetCa()),
	}
}

// encodeOptions stores each option in the field whose JSON name is the option's key.
func encodeOptions(options map[string]string) (*kubernetespb.Options, error) {
	encoded := &kubernetespb.Options{}
	m := encoded.ProtoReflect()
	for _, key := range slices.Sorted(maps.Keys(options)) {
		field := m.Descriptor().Fields().ByJSONName(key)
		if field == nil {
			return nil, &config.Error{
				What: fmt.Sprintf("nodes do not accept option %q over the network", key),
				Do:   "remove the option, and configure local files and profiles when starting each node",
			}
		}
		value, err := parseOption(field.Kind(), options[key])
		if err != nil {
			return nil, &config.Error{What: fmt.Sprintf("invalid value %q of option %q", options[key], key)}
		}
		m.Set(field, value)
	}
	return encoded, nil
}

func parseOption(kind protoreflect.Kind, text string) (protoreflect.Value, error) {
	switch kind {
	case protoreflect.BoolKind:
		b, err := strconv.ParseBool(text)
		return protoreflect.ValueOfBool(b), err
	case protoreflect.Int64Kind:
		n, err := strconv.ParseInt(text, 10, 64)
		return protoreflect.ValueOfInt64(n), err
	default:
		return protoreflect.ValueOfString(text), nil
	}
}

func decodeOptions(m *kubernetespb.Options) map[string]string {
	options := make(map[string]string)
	m.ProtoReflect().Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		options[field.JSONName()] = value.String()
		return true
	})
	return options
}

// encodeManifest returns a [config.Error] if the message cannot carry one of the volume's options.
func encodeManifest(v Manifest) (*kubernetespb.Manifest, error) {
	access, err := encodeAccess(v.Volume)
	if err != nil {
		return nil, err
	}
	return &kubernetespb.Manifest{
		Volume:           access,
		Bucket:           []byte(v.Bucket),
		Key:              []byte(v.Key),
		AllowUnversioned: v.AllowUnversioned,
	}, nil
}

func decodeManifest(m *kubernetespb.Manifest) Manifest {
	return Manifest{
		Volume:           decodeAccess(m.GetVolume()),
		Bucket:           string(m.GetBucket()),
		Key:              string(m.GetKey()),
		AllowUnversioned: m.GetAllowUnversioned(),
	}
}

func encodeTenant(v auth.Tenant) *kubernetespb.Tenant {
	return &kubernetespb.Tenant{
		Name:   v.Name,
		Volume: v.Volume,
		Dir:    []byte(v.Dir),
	}
}

func decodeTenant(m *kubernetespb.Tenant) auth.Tenant {
	return auth.Tenant{
		Name:   m.GetName(),
		Volume: m.GetVolume(),
		Dir:    string(m.GetDir()),
	}
}

func encodeUpdate(v Update) *kubernetespb.Update {
	t := v.Tuning
	return &kubernetespb.Update{
		Volume:  v.Volume,
		Version: v.Version,
		Tuning:  &kubernetespb.Tuning{CachePolicy: t.CachePolicy, QuotaBytes: t.QuotaBytes, Prefetch: t.Prefetch},
	}
}

func decodeUpdate(m *kubernetespb.Update) Update {
	t := m.GetTuning()
	return Update{
		Volume:  m.GetVolume(),
		Version: m.GetVersion(),
		Tuning: config.Tuning{
			CachePolicy: t.GetCachePolicy(), QuotaBytes: t.GetQuotaBytes(), Prefetch: t.GetPrefetch(),
		},
	}
}
