package s3

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestProfileAsEditorsSaveIt(t *testing.T) {
	const text = "[default]\nendpoint_url = http://127.0.0.1:9\n"
	path := filepath.Join(t.TempDir(), "config")
	t.Setenv("AWS_PROFILE", "")
	for saved, cause := range map[string]string{
		strings.ReplaceAll(text, "\n", "\r\n"):                              "",
		"\ufeff# comment\n" + text:                                          "",
		strings.ReplaceAll(text, "\n", "\r"):                                "",
		"\ufeff" + text:                                                     "byte order mark",
		"\xff\xfe" + strings.Join(strings.Split(text, ""), "\x00") + "\x00": "UTF-16",
	} {
		if err := os.WriteFile(path, []byte(saved), 0o600); err != nil {
			t.Fatal(err)
		}
		cfg, err := ProfileSettings(Credentials{File: path})
		works := cause == "" && err == nil && cfg.Endpoint == "http://127.0.0.1:9"
		explains := cause != "" && err != nil && strings.Contains(err.Error(), cause)
		if !works && !explains {
			t.Errorf("%q: got endpoint %q, %v; want the cause %q", saved, cfg.Endpoint, err, cause)
		}
	}
}
