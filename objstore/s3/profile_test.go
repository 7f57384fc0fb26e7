package s3_test

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/s3"
)

func tempFile(t *testing.T, name, text string) string {
	name = filepath.Join(t.TempDir(), name)
	check(t, os.WriteFile(name, []byte(text), 0o700))
	return name
}

// startAgent starts a container credential agent that fails with the given statuses and then
// issues the key MACHINE. TestMain has set AWS_EC2_METADATA_DISABLED, which must not affect it.
func startAgent(t *testing.T, statuses ...int) *fake {
	agent := serve(t, func(n int, w http.ResponseWriter, _ *http.Request) {
		if n <= len(statuses) {
			w.WriteHeader(statuses[n-1])
			return
		}
		fmt.Fprint(w, `{"AccessKeyId":"MACHINE","SecretAccessKey":"s"}`)
	})
	t.Setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", agent.URL)
	return agent
}

func accessKey(t *testing.T, c s3.Credentials) (string, error) {
	keys, err := s3.NewCredentialCache(s3.Config{Credentials: c}).Keys(t.Context())
	return keys.AccessKey, err
}

func TestProfiles(t *testing.T) {
	agent := startAgent(t)
	t.Setenv("PATH", "") // the container image has no shell
	t.Setenv("AWS_ENDPOINT_URL", serve(t, func(_ int, w http.ResponseWriter, r *http.Request) {
		if !strings.HasSuffix(keyOf(r), "BASE") || r.FormValue("RoleArn") != "arn:allowed" {
			w.WriteHeader(403)
			return
		}
		fmt.Fprint(w, `<AssumeRoleResponse><AssumeRoleResult><Credentials><AccessKeyId>ROLE</AccessKeyId><SecretAccessKey>s</SecretAccessKey>`+
			`<SessionToken>t</SessionToken><Expiration>2100-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleResult></AssumeRoleResponse>`)
	}).URL)
	const script = "#!/bin/sh\n" + `printf '{"Version":1,"AccessKeyId":"HELPER%s","SecretAccessKey":"s"}' "$1"`
	for _, c := range []struct{ profile, wantKey, wantErr string }{
		{"role_arn = arn:allowed\nsource_profile = base", "ROLE", ""},
		{"credential_process = " + tempFile(t, "helper", script), "HELPER", ""},
		{`credential_process = "` + tempFile(t, "my helper", script) + `" "a b"`, "HELPERa b", ""},
		{"credential_process = " + tempFile(t, "helper", script) + ` $a&"b #c"`, "HELPER$a&b #c", ""},
		{"role_arn = arn:allowed\nsource_profile = q\n[profile q]\n" + `credential_process = "` + tempFile(t, "my helper", script) + `" "BASE"`, "ROLE", ""},
		{"credential_process = /missing", "", "no such file"},
		{"credential_process =", "", "no credentials"},
		{"aws_access_key_id = A", "", "credentials"},
		{"aws_secret_access_key = hunter2", "", "credentials"},
		{"aws_access_key_id =\naws_secret_access_key =", "", "credentials"},
		{"role_arn =\nsource_profile =", "", "no credentials"},
		{"web_identity_token_file = /missing", "", "role_arn"},
		{"role_arn = arn:allowed\nweb_identity_token_file = /missing", "", "/missing"},
		{"role_arn = arn:allowed\ncredential_source = Environment", "", "credentials"},
		{"role_arn = arn:allowed\nsource_profile = q\n[profile q]\nregion = x", "", "failed to load"},
		{"role_arn = arn:allowed\nsource_profile = q\n[profile q]\nrole_arn = arn:allowed\nsource_profile = p", "", "failed to load"},
		{"role_arn = arn:allowed\nsource_profile = p", "", "failed to load"},
		{"sso_account_id = 1\nsso_role_name = r", "", "no credentials"},
		{"sso_session = missing", "", "missing"},
		{"credential_process = /missing\n[profile q", "", "not a valid INI file"},
		{"", "", `profile "p" not found`},
		{"role_arn = arn:denied\nsource_profile = base", "", "403"},
		{"role_arn = arn:allowed\nsource_profile = missing", "", "missing"},
		{"role_arn = arn:allowed", "", "no credentials"},
		{"credential_process = /bin/sh -c 'echo log in first >&2 && false'", "", "log in first"},
		{"credential_process = /bin/echo hunter2", "", "valid version 1"},
		{"sso_start_url = https://sso.invalid\nsso_region = us-east-1\nsso_account_id = 1\nsso_role_name = r", "", "aws sso login"},
	} {
		text := "[profile base]\naws_access_key_id = BASE\naws_secret_access_key = s\n"
		if c.profile != "" {
			text += "[profile p]\n" + c.profile + "\n"
		}
		t.Setenv("AWS_CONFIG_FILE", tempFile(t, "config", text))
		for variable, creds := range map[string]s3.Credentials{"p": {}, "": {Source: s3.SourceFile, Profile: "p"}} {
			t.Setenv("AWS_PROFILE", variable)
			key, err := accessKey(t, creds)
			if message := fmt.Sprint(err); key != c.wantKey || errors.Is(err, objstore.ErrCredentials) != (c.wantErr != "") ||
				!strings.Contains(message, c.wantErr) || strings.Contains(message, "hunter2") {
				t.Errorf("%q with %v: got %q, %v, want %q, %q", c.profile, creds, key, err, c.wantKey, c.wantErr)
			}
		}
	}
	if n := len(agent.requests()); n != 0 {
		t.Errorf("%d requests for the machine's identity, want 0", n)
	}
}

func TestCredentialsFileHasNoFallback(t *testing.T) {
	startAgent(t)
	t.Setenv("AWS_ACCESS_KEY_ID", "ENV")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "s")
	t.Setenv("AWS_CONFIG_FILE", tempFile(t, "config", "[default]\naws_access_key_id = HOME\naws_secret_access_key = s\n"))
	for text, want := range map[string]string{
		"": "", "[default]\nregion = x\n": "", "[default]\naws_access_key_id = FILE\naws_secret_access_key = s\n": "FILE",
	} {
		key, err := accessKey(t, s3.Credentials{Source: s3.SourceFile, File: tempFile(t, "credentials", text)})
		if key != want || (err == nil) != (want != "") {
			t.Errorf("file %q: got %q, %v, want %q", text, key, err, want)
		}
	}
}

func TestAgentErrors(t *testing.T) {
	for status, permanent := range map[int]bool{429: false, 500: false, 503: false, 403: true} {
		agent := startAgent(t, status)
		if _, err := accessKey(t, s3.Credentials{}); err == nil || objstore.IsPermanent(err) != permanent {
			t.Errorf("status %d: %v, want permanent = %v", status, err, permanent)
		}
		if key, err := accessKey(t, s3.Credentials{}); key != "MACHINE" {
			t.Errorf("after status %d: %q, %v", status, key, err)
		}
		agent.Close()
		if _, err := accessKey(t, s3.Credentials{}); err == nil || objstore.IsPermanent(err) {
			t.Errorf("agent stopped: %v, want a transient error", err)
		}
	}
}

func TestAWSSettings(t *testing.T) {
	t.Setenv("AWS_CONFIG_FILE", tempFile(t, "config", "[default]\nregion = profile\nendpoint_url = http://profile\nca_bundle = /profile\n"+
		"[profile p]\nendpoint_url = http://profile\nservices = s\n[services s]\ns3 =\n  endpoint_url = http://service\n"))
	// Each step adds a variable that takes precedence over the earlier ones.
	for _, step := range []struct{ name, value, want string }{
		{"AWS_PROFILE", "", "http://profile,profile,/profile"},
		{"AWS_PROFILE", "p", "http://service,,"},
		{"AWS_ENDPOINT_URL", "http://env", "http://env,,"},
		{"AWS_ENDPOINT_URL_S3", "http://s3", "http://s3,,"},
		{"AWS_DEFAULT_REGION", "env", "http://s3,env,"},
		{"AWS_CA_BUNDLE", "/env", "http://s3,env,/env"},
		{"AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "true", ",env,/env"},
	} {
		t.Setenv(step.name, step.value)
		cfg, err := s3.Config{}.WithAWSSettings()
		if got := cfg.Endpoint + "," + cfg.Region + "," + cfg.CAFile; got != step.want || err != nil {
			t.Errorf("%s=%s: got %q, %v, want %q", step.name, step.value, got, err, step.want)
		}
		flags := s3.Config{Endpoint: "http://flag", Region: "flag", CAFile: "/flag"}
		if cfg, _ := flags.WithAWSSettings(); cfg != flags {
			t.Errorf("%s overrides explicit settings: %+v", step.name, cfg)
		}
	}
}

func TestEnvironmentMatchesCLI(t *testing.T) {
	startAgent(t)
	t.Setenv("AWS_ENDPOINT_URL", sts(t, time.Hour, new(atomic.Value)).URL)
	const keys = "aws_access_key_id = FILE\naws_secret_access_key = s\n"
	t.Setenv("HOME", filepath.Dir(tempFile(t, "config", "[default]\n"+keys+"[profile p]\nrole_arn = arn:denied\nsource_profile = default\n")))
	t.Setenv("AWS_ROLE_ARN", "arn:role")
	for _, step := range []struct{ name, value, want string }{
		{"AWS_CONFIG_FILE", "~/config", "FILE"},
		{"AWS_WEB_IDENTITY_TOKEN_FILE", tempFile(t, "token", "the-token"), "STS1"},
		{"AWS_PROFILE", "p", "AssumeRole,"},
		{"AWS_ACCESS_KEY_ID", "ENV", "without AWS_SECRET_ACCESS_KEY"},
		{"AWS_SECRET_ACCESS_KEY", "s", "ENV"},
	} {
		t.Setenv(step.name, step.value)
		if got := fmt.Sprint(accessKey(t, s3.Credentials{})); !strings.Contains(got, step.want) {
			t.Errorf("after setting %s: got %q, want %q", step.name, got, step.want)
		}
	}
}

func TestDeletedProfileDoesNotSelectAgent(t *testing.T) {
	agent, file := startAgent(t), tempFile(t, "credentials", "")
	writeKeys(t, file, "FILE")
	t.Setenv("AWS_SHARED_CREDENTIALS_FILE", file)
	var current atomic.Value
	current.Store("FILE")
	s := newStore(t, s3.Config{Endpoint: accepting(t, &current).URL, Credentials: s3.Credentials{Source: s3.SourceAuto}})
	_, err := get(t, s, 0, 1)
	check(t, errors.Join(err, os.Remove(file)))
	current.Store("MACHINE")
	if _, err := get(t, s, 0, 1); !errors.Is(err, objstore.ErrCredentials) || len(agent.requests()) > 0 {
		t.Errorf("Get = %v after %d agent requests, want ErrCredentials", err, len(agent.requests()))
	}
}

func TestIdentityProviderOutageIsTransient(t *testing.T) {
	f := serve(t, func(_ int, w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "<ErrorResponse><Error><Code>IDPCommunicationError</Code></Error></ErrorResponse>", http.StatusBadRequest)
	})
	_, err := accessKey(t, s3.Credentials{Source: s3.SourceWebIdentity, Token: s3.NewToken("t"), STSEndpoint: f.URL})
	if err == nil || objstore.IsPermanent(err) {
		t.Errorf("error = %v, want a transient one", err)
	}
}

func TestEndpointVariants(t *testing.T) {
	for setting, want := range map[string]string{
		"use_fips_endpoint = true":        "https://s3-fips.us-west-2.amazonaws.com",
		"use_dualstack_endpoint = true":   "https://s3.dualstack.us-west-2.amazonaws.com",
		"s3 =\n  addressing_style = path": "path",
	} {
		t.Setenv("AWS_CONFIG_FILE", tempFile(t, "config", "[default]\nregion = us-west-2\n"+setting))
		node, err := s3.Config{}.WithAWSSettings()
		mount, _ := s3.ProfileSettings(s3.Credentials{})
		if err != nil || node.Endpoint+node.Addressing != want || mount.Endpoint+mount.Addressing != want {
			t.Errorf("%q: got %+v and %+v, %v; want %q", setting, node, mount, err, want)
		}
	}
}
