package chunk

import (
	"bytes"
	"encoding/json"
	"fmt"
	"log/slog"
	"strings"
	"testing"
)

func TestIdentityValid(t *testing.T) {
	for text, want := range map[Identity]bool{
		"": true, Anonymous: true, "0aZ-9": true, Identity(strings.Repeat("a", MaxIdentityBytes)): true,
		Identity(strings.Repeat("a", MaxIdentityBytes+1)): false, "a b": false, "a\n": false, "ä": false, "a,b": false,
	} {
		if got := text.Valid(); got != want {
			t.Errorf("%q: valid is %v", text, got)
		}
	}
}

func TestPresignedURLIsRedacted(t *testing.T) {
	g := NewPresignedURL("https://s3.example.com/b/k?X-Amz-Signature=hush")
	req := Request{Access: Access{Identity: "tenant", Presigned: g}}
	var log bytes.Buffer
	slog.New(slog.NewJSONHandler(&log, nil)).Info("x", "url", g, "access", req.Access, "request", req)
	slog.New(slog.NewTextHandler(&log, nil)).Info("x", "url", g, "access", req.Access, "request", req)
	text := log.String()
	for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q", "%x", "%d"} {
		text += fmt.Sprintf(verb+verb+verb+verb, g, &g, req, &req)
	}
	doc, err := json.Marshal(req.Access)
	if err != nil {
		t.Fatal(err)
	}
	text += string(doc)
	if strings.Contains(text, "hush") || strings.Contains(text, fmt.Sprintf("%x", "hush")) {
		t.Errorf("output contains the URL: %s", text)
	}
	if g.Secret() == "" || NewPresignedURL("") != (PresignedURL{}) {
		t.Error("Secret does not return the original URL")
	}
}
