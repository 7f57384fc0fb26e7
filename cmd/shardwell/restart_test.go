package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// An originSetting is a setting without which the test's origin cannot be read.
type originSetting struct {
	flag, key, value string
	aws, profile     string // the equivalent variable and profile lines; "" if there are none
	otherFlags       string
	requires         string // see requireHeader
}

var originSettings = []originSetting{
	{flag: "endpoint", key: "endpoint", value: "$ENDPOINT",
		aws: "AWS_ENDPOINT_URL=$ENDPOINT", profile: "endpoint_url = $ENDPOINT"},
	{flag: "region", key: "region", value: "eu-test-1", aws: "AWS_REGION=eu-test-1", profile: "region = eu-test-1",
		otherFlags: "--endpoint $ENDPOINT", requires: "/eu-test-1/"},
	{flag: "ca-file", key: "caFile", value: "$RUN/ca.pem", aws: "AWS_CA_BUNDLE=$RUN/ca.pem",
		profile: "ca_bundle = $RUN/ca.pem", otherFlags: "--endpoint $TLS_ENDPOINT"},
	{flag: "addressing", key: "addressing", value: "virtual", profile: `s3 =\n  addressing_style = virtual`,
		otherFlags: "--endpoint http://s3.test --proxy $ENDPOINT", requires: "^data.s3.test"},
	{flag: "proxy", key: "proxy", value: "$ENDPOINT", aws: "HTTP_PROXY=$ENDPOINT",
		otherFlags: "--endpoint http://s3.test"},
	{flag: "requester-pays", key: "requesterPays", value: "true",
		otherFlags: "--endpoint $ENDPOINT", requires: "Request-Payer"},
	{flag: "credentials-file", key: "credentialsFile", value: "alice",
		aws:        "AWS_ACCESS_KEY_ID=alice AWS_SECRET_ACCESS_KEY=s",
		profile:    `aws_access_key_id = alice\naws_secret_access_key = s`,
		otherFlags: "--endpoint $ENDPOINT", requires: "Credential=alice/"},
	{flag: "profile", key: "profile", value: "alice", aws: "AWS_PROFILE=alice",
		otherFlags: "--endpoint $ENDPOINT", requires: "Credential=alice/"},
}

// A settingSource supplies a setting through variables, flags and the contents of the file "source".
type settingSource struct{ env, flags, file string }

func (s originSetting) sources() map[string]settingSource {
	variable := "SHARDWELL_" + strings.ToUpper(strings.ReplaceAll(s.flag, "-", "_"))
	sources := map[string]settingSource{
		"flag":     {flags: "--" + s.flag + "=" + s.value},
		"variable": {env: variable + "=" + s.value},
		"file":     {flags: "--config source", file: s.key + ": " + s.value},
	}
	if s.aws != "" {
		sources["aws"] = settingSource{env: s.aws}
	}
	switch {
	case s.flag == "credentials-file":
		sources["profile"] = settingSource{env: "AWS_SHARED_CREDENTIALS_FILE=source", file: `[default]\n` + s.profile}
	case s.profile != "":
		sources["profile"] = settingSource{env: "AWS_CONFIG_FILE=source", file: `[default]\n` + s.profile}
	}
	return sources
}

const restartScript = `[!mounts] skip 'the test needs /dev/fuse and root with CAP_SYS_ADMIN'
env ORIGIN_REQUIRES=requires SHARDWELL_BIND=127.0.0.1:0 SHARDWELL_PEER_BIND=127.0.0.1:0 SHARDWELL_METRICS_BIND=off
env SHARDWELL_CACHE_DIR=cache SHARDWELL_KEEPER_SOCKET=$RUN/k.sock SHARDWELL_MEMORY=128Mi SHARDWELL_BACKGROUND_FILL=off
origin before=file after=file
keeper $RUN/k.sock
mkdir mnt
exec sh -c 'printf "{file}\n" > source'

exec env {node} &first&
ready
exec env {mount} s3://data/ mnt
exec cmp mnt/before file
kill -INT first
wait first

{check}
exec env {node} &second&
ready
exec cmp mnt/after file
exec shardwell umount mnt
kill -INT second
wait second

-- file --
hello
-- requires --
{requires}
-- alice --
[default]
aws_access_key_id = alice
aws_secret_access_key = s
-- .aws/credentials --
[default]
aws_access_key_id = nobody
aws_secret_access_key = s
[alice]
aws_access_key_id = alice
aws_secret_access_key = s
`

// SEMANTICS X2: A mount keeps its origin settings, such as the endpoint and the credentials, when the daemon restarts,
// whether they were given to the mount or to the daemon, and by flags, the environment or a file.
func TestRestartWithEverySourceOfSettings(t *testing.T) {
	dir := t.TempDir()
	// A short run tries each setting once, and each source and each holder at least once.
	shortCases := []string{
		"endpoint-flag-command", "region-aws-node", "ca-file-file-command", "addressing-profile-node",
		"proxy-aws-command", "requester-pays-variable-node", "credentials-file-profile-command", "profile-flag-node",
	}
	for _, setting := range originSettings {
		for name, source := range setting.sources() {
			with := func(command string) string {
				return fmt.Sprint(source.env, " shardwell ", command, " ", source.flags, " ", setting.otherFlags)
			}
			for holder, commands := range map[string]struct{ node, mount string }{
				"node":    {with("node"), "shardwell mount --node-settings"},
				"command": {"shardwell node", with("mount")},
			} {
				title := fmt.Sprintf("%s-%s-%s", setting.flag, name, holder)
				if testing.Short() && !slices.Contains(shortCases, title) {
					continue
				}
				script := strings.NewReplacer(
					"{node}", commands.node, "{mount}", commands.mount,
					"{check}", "exec env "+commands.node+" --take-over check",
					"{file}", source.file, "{requires}", setting.requires,
				).Replace(restartScript)
				path := filepath.Join(dir, title+".txtar")
				if err := os.WriteFile(path, []byte(script), 0o600); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
	runScripts(t, dir)
}
