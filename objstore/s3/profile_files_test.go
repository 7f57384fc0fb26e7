package s3_test

import (
	"strings"
	"testing"

	"github.com/shardwell/shardwell/objstore/s3"
)

func TestProfileWithAnyLineEnds(t *testing.T) {
	startAgent(t)
	const settings = "# comment\n\n[profile p]\nregion = eu-west-1\ns3 =\n  addressing_style = path\n"
	const keys = "[other]\n\n\n[p]\naws_access_key_id = FILE\naws_secret_access_key = s\n"
	t.Setenv("AWS_PROFILE", "p")
	for _, end := range []string{"\n", "\r\n", "\r"} {
		t.Setenv("AWS_CONFIG_FILE", tempFile(t, "config", strings.ReplaceAll(settings, "\n", end)))
		t.Setenv("AWS_SHARED_CREDENTIALS_FILE", tempFile(t, "credentials", strings.ReplaceAll(keys, "\n", end)))
		cfg, err := s3.ProfileSettings(s3.Credentials{})
		if err != nil || cfg.Region != "eu-west-1" || cfg.Addressing != "path" {
			t.Errorf("%q: got %+v, %v", end, cfg, err)
		}
		if key, err := accessKey(t, s3.Credentials{}); err != nil || key != "FILE" {
			t.Errorf("%q: got the key %q, %v", end, key, err)
		}
	}
}
