package kubernetes

import (
	"errors"
	"maps"
	"testing"

	"github.com/shardwell/shardwell/internal/api/kubernetes/kubernetespb"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/peer/rpc/rpctest"
)

func TestConvertersKeepEveryField(t *testing.T) {
	rpctest.CheckRoundTrip(t, encodeUpdate, decodeUpdate)
	// Random keys are not options, so they bypass the message. TestOptionsSurvive covers options.
	var options map[string]string
	encode := func(v Manifest) *kubernetespb.Manifest {
		options = v.Volume.Options
		v.Volume.Options = nil
		m, err := encodeManifest(v)
		if err != nil {
			t.Fatal(err)
		}
		return m
	}
	rpctest.CheckRoundTrip(t, encode, func(m *kubernetespb.Manifest) Manifest {
		v := decodeManifest(m)
		v.Volume.Options = options
		return v
	})
}

// Zero values must survive too, because they override the node's settings.
func TestOptionsSurvive(t *testing.T) {
	want := config.Default().MountAttributes()
	maps.Copy(want, map[string]string{"endpoint": "https://s3", "region": "", "anonymous": "false", "uid": "0"})
	m, err := encodeAccess(Access{Options: want})
	if err != nil {
		t.Fatal(err)
	}
	if got := decodeAccess(rpctest.Transmit(t, m)).Options; !maps.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestMessageHasOnlyRemoteOptions(t *testing.T) {
	fields := new(kubernetespb.Options).ProtoReflect().Descriptor().Fields()
	for i := range fields.Len() {
		options := map[string]string{fields.Get(i).JSONName(): "s3://b/k"}
		if fields.Get(i).JSONName() == "proxy" {
			options["proxy"] = config.Default().Proxy
		}
		if err := auth.CheckRemoteOptions(config.Default(), options); err != nil {
			t.Error(err)
		}
	}
	for _, key := range []string{"caFile", "credentialsFile", "profile", "unknown", "uid", "writable"} {
		if _, err := encodeOptions(map[string]string{key: "/x"}); !errors.As(err, new(*config.Error)) {
			t.Errorf("%s: error = %v, want a usage error", key, err)
		}
	}
}
