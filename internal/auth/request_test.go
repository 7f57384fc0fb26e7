package auth

import (
	"cmp"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/origin"
	"github.com/shardwell/shardwell/objstore/s3"
)

const anonymousUser = "anonymous"

// A process has an endpoint and a user, either of which may be unset, from random sources.
type process struct {
	endpoint, user string
	env            map[string]string
	flags          []string
}

func randomProcess(t *testing.T, rng *rand.Rand) process {
	dir := t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	p := process{
		endpoint: []string{"", "http://a", "http://b"}[rng.IntN(3)],
		user:     []string{"", anonymousUser, "alice", "bob"}[rng.IntN(4)],
		env:      map[string]string{"HOME": dir, "AWS_REGION": []string{"", "eu-west-1", "us-west-2"}[rng.IntN(3)]},
	}
	keys := "aws_secret_access_key = s\naws_access_key_id = " + p.user + "\n"
	section := "[default]\n"
	profile := ""
	switch source := rng.IntN(5); {
	case p.user == "":
	case p.user == anonymousUser:
		p.flags = append(p.flags, "--anonymous")
	case source == 0:
		p.env["AWS_ACCESS_KEY_ID"] = p.user
		p.env["AWS_SECRET_ACCESS_KEY"] = "s"
	case source == 1:
		profile = keys
	case source == 2: // the same name means different keys to each process
		section, profile = "[profile p]\n", keys
		p.flags = append(p.flags, "--profile=p")
	case source == 3:
		section = "[profile p]\n"
		output := fmt.Sprintf(`{"Version": 1, "AccessKeyId": %q, "SecretAccessKey": "s"}`, p.user)
		profile = "credential_process = cat " + write("output", output) + "\n"
		p.env["AWS_PROFILE"] = "p"
	default:
		p.flags = append(p.flags, "--credentials-file="+write("keys", "[default]\n"+keys))
		section = "" // the file replaces the configuration file
	}
	switch source := rng.IntN(5); {
	case p.endpoint == "":
	case source == 0:
		p.flags = append(p.flags, "--endpoint="+p.endpoint)
	case source == 1:
		p.env["SHARDWELL_ENDPOINT"] = p.endpoint
	case source == 2:
		p.env["SHARDWELL_CONFIG"] = write("yaml", "endpoint: "+p.endpoint)
	case source == 3 && section != "":
		profile += "endpoint_url = " + p.endpoint + "\n"
	default:
		p.env["AWS_ENDPOINT_URL"] = p.endpoint
	}
	p.env["AWS_CONFIG_FILE"] = write("config", section+profile)
	return p
}

// become gives the test the environment of p, and returns its resolved configuration.
func (p process) become(t *testing.T) config.Resolved {
	for _, entry := range os.Environ() {
		name, _, _ := strings.Cut(entry, "=")
		if strings.HasPrefix(name, "AWS_") || strings.HasPrefix(name, "SHARDWELL_") {
			t.Setenv(name, "")
		}
	}
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	for name, value := range p.env {
		t.Setenv(name, value)
	}
	set := pflag.NewFlagSet("", pflag.PanicOnError)
	flags := config.Bind(set, config.ScopeOrigin)
	_ = set.Parse(p.flags) // panics instead
	cfg, err := config.Load(config.Inputs{Flags: flags, Environ: os.Environ()})
	if err == nil {
		cfg, err = Resolve(cfg)
	}
	if err != nil {
		t.Fatalf("%+v: %v", p, err)
	}
	return cfg
}

// serve returns the endpoint and the user with which node reads for caller. The user is "" if there
// are no credentials.
func serve(t *testing.T, node, caller process, temporary, sameUser bool) (endpoint, user string, err error) {
	settings, err := Describe(node.become(t).Config)
	if err != nil {
		return "", "", err
	}
	settings.Temporary = temporary
	settings.SameUser = sameUser
	uri := config.URI{Bucket: "data"}
	request, err := NewRequest(caller.become(t), settings, uri)
	if err != nil {
		return "", "", err
	}
	if request.Options["profile"] != "" || (request.Options["credentialsFile"] != "" && !sameUser) {
		t.Errorf("the request makes the node read the caller's credentials: %v", request.Options)
	}
	creds, err := request.Credentials(t.Context())
	if err != nil {
		return "", "", nil
	}

	nodeConfig := node.become(t).Config
	pool, err := origin.New(PoolConfig(nodeConfig, nil))
	if err != nil {
		return "", "", err
	}
	defer pool.Close()
	cfg, err := Options(nodeConfig, request.Options)
	if err != nil {
		return "", "", err
	}
	bucket, _, _ := Locate(cfg, uri)
	p, err := New(nodeConfig, pool, slog.New(slog.DiscardHandler)).Authenticate(t.Context(), cfg, creds, bucket)
	if err != nil {
		return "", "", err
	}
	defer p.Close()
	if caller.user == node.user && caller.user != "" && caller.env["AWS_PROFILE"]+node.env["AWS_PROFILE"] == "" &&
		request.Options["credentialsFile"] == "" && !p.IsNode() {
		t.Error("a caller with the node's keys became a tenant")
	}
	keys, _ := s3.NewCredentialCache(p.cfg).Keys(t.Context())
	if keys.Source == s3.SourceAnonymous {
		keys.AccessKey = anonymousUser
	}
	return objstore.Endpoint(p.Bucket().Origin), keys.AccessKey, nil
}

// SEMANTICS X1: A command uses the endpoint and the credentials that its own flags, environment, configuration files
// and profile select, for both reads and writes. If that is impossible, the command fails and says why.
func TestRequestsCarryTheCallersSettings(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	rng := rand.New(rand.NewPCG(seed, 0))
	for range 500 {
		node := randomProcess(t, rng)
		caller := randomProcess(t, rng)
		temporary := rng.IntN(2) == 0
		want := caller
		if !temporary {
			want.endpoint = cmp.Or(caller.endpoint, node.endpoint)
			want.user = cmp.Or(caller.user, node.user)
		}
		want.endpoint = cmp.Or(want.endpoint, "https://s3.amazonaws.com")
		endpoint, user, err := serve(t, node, caller, temporary, rng.IntN(2) == 0)
		if err != nil || user != want.user || (user != "" && endpoint != want.endpoint) || t.Failed() {
			t.Fatalf("node %+v (temporary: %t)\ncaller %+v\nreads %s as %q (error: %v), want %s as %q",
				node, temporary, caller, endpoint, user, err, want.endpoint, want.user)
		}
	}
}
