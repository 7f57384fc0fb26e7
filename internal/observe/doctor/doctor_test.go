package doctor

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/shardwell/shardwell/cache/evict"
	"github.com/shardwell/shardwell/fuse/kernel"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/objstore/hf/hftest"
)

// expect checks that a finding, formatted as "result check: detail: remedy", matches pattern.
func expect(t *testing.T, r checklist, pattern string) {
	t.Helper()
	var text strings.Builder
	for _, f := range r {
		fmt.Fprintf(&text, "%s %s: %s: %s\n", f.Result, f.Check, f.Detail, f.Remedy)
		if (f.Result == report.Warn || f.Result == report.Fail) && f.Remedy == "" {
			t.Errorf("finding has no remedy: %+v", f)
		}
	}
	if !regexp.MustCompile(pattern).MatchString(text.String()) {
		t.Errorf("findings do not match %q:\n%s", pattern, &text)
	}
}

func TestExpiringPins(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var pins []dataset.Pin
		for hours := 25; hours > 0; hours-- {
			ds := evict.Dataset{Origin: "https://o", Bucket: "b", Prefix: fmt.Sprint(hours, "/")}
			pins = append(pins, dataset.Pin{Dataset: ds, Until: time.Now().Add(time.Duration(hours) * time.Hour)})
		}
		for count, pattern := range map[int]string{
			2:  `^$`,
			3:  `^warn pins: expiring within a day: s3://b/23/ in 23h0m0s: to extend`,
			25: `day: s3://b/1/ in 1h0m0s, .*, and 13 more`,
		} {
			var r checklist
			checkPins(&r, pins[:count])
			expect(t, r, pattern)
		}
	})
}

func TestMachine(t *testing.T) {
	for pattern, change := range map[string]func(*machine){
		`^(ok .*\n)+$`:                     func(*machine) {},
		"ok kernel: Linux 5.14":            func(m *machine) { m.release = "5.14.0" }, // with backports
		"warn kernel: .*lacks passthrough": func(m *machine) { m.features.Passthrough.Store(false) },
		"warn kernel: .*lacks mappings":    func(m *machine) { m.features.DirectMmap.Store(false) },
		"warn kernel: .*lacks entry":       func(m *machine) { m.features.ExpireOnly.Store(false) },
		"warn kernel: .*CSI":               func(m *machine) { m.mountSetattr = false },
		"skip kernel":                      func(m *machine) { m.probeErr = os.ErrPermission },
		"warn passthrough":                 func(m *machine) { m.userNamespace = true },
		"warn memory":                      func(m *machine) { m.memoryBytes = 100 << 20 },
	} {
		m := machine{release: "6.9.0", root: true, sysAdmin: true, openFiles: 65536, memoryBytes: 8 << 30}
		m.mountSetattr = true
		m.features = new(kernel.Features)
		m.features.Passthrough.Store(true)
		m.features.DirectMmap.Store(true)
		m.features.ExpireOnly.Store(true)
		change(&m)
		var r checklist
		m.check(&r, config.Default())
		expect(t, r, pattern)
	}
}

func TestOriginFaults(t *testing.T) {
	t.Setenv("AWS_ACCESS_KEY_ID", "HIDDEN1234")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "HIDDEN")
	const object = `<Contents><Key>p/k</Key><Size>1</Size><ETag>"e"</ETag></Contents>`
	for _, tt := range []struct {
		status              int
		code, listing, want string
	}{
		{403, "AccessDenied", "", "fail list: .*s3:ListBucket"},
		{403, "AccessDenied", object, `ok list.*\nfail read: .*s3:GetObject`},
		{403, "InvalidAccessKeyId", "", "fail list: .*valid AWS credentials"},
		{403, "RequestTimeTooSkewed", "", "fail list: .*NTP"},
		{404, "NoSuchBucket", "", "fail list: .*bucket name"},
		{404, "NoSuchKey", " ", "fail list: found no objects"},
		{404, "NoSuchKey", strings.Replace(object, "p/k", "p/.shardwell-upload-1", 1), "fail list: found no objects"},
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if tt.listing != "" && r.URL.Query().Has("prefix") {
				fmt.Fprintf(w, "<ListBucketResult>%s</ListBucketResult>", tt.listing)
				return
			}
			w.WriteHeader(tt.status)
			fmt.Fprintf(w, "<Error><Code>%s</Code></Error>", tt.code)
		}))
		defer server.Close()
		cfg := config.Default()
		cfg.Endpoint, cfg.Region = server.URL, "us-east-1"
		d, err := Preflight(t.Context(), cfg, Request{URI: "s3://data/p"})
		if err != nil {
			t.Fatal(err)
		}
		expect(t, d.Findings, `ok identity: access key \.\.\.1234.*\n`+tt.want)
		if strings.Contains(fmt.Sprint(d), "HIDDEN") {
			t.Errorf("diagnosis contains credentials: %v", d)
		}
	}
}

func TestFailedDisk(t *testing.T) {
	var r checklist
	checkStatus(&r, &report.Status{Disks: []*report.Disk{{Path: "/a", State: "normal"}, {Path: "/b", State: "down"}}})
	expect(t, r, "^fail disk: /b is down")
}

func TestHungCheckTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		expect(t, runChecks(t.Context(),
			check{"hung", func(context.Context, *checklist) { <-t.Context().Done() }},
			check{"other", func(_ context.Context, r *checklist) { r.ok("other", "done") }},
		), `fail timeout: hung.*\nok other`)
	})
}

func TestHubFaults(t *testing.T) {
	hub := hftest.New(t, hftest.Config{Repo: "org/model", Token: "HIDDEN"})
	hub.Commit(map[string][]byte{"weights": []byte("data")})
	t.Setenv("HF_ENDPOINT", hub.URL)
	t.Setenv("HF_TOKEN_PATH", os.DevNull)
	for _, tt := range []struct{ token, revision, want string }{
		{"HIDDEN", "main", `identity: access token.*\nok list.*\nok read`},
		{"HIDDEN", "missing", "fail list: .*check the repository name"},
		{"wrong", "main", "fail list: .*start the node with an HF_TOKEN"},
		{"", "main", `identity: anonymous.*\nfail list: .*start the node with an HF_TOKEN`},
	} {
		t.Setenv("HF_TOKEN", tt.token)
		d, err := Preflight(t.Context(), config.Default(), Request{URI: "hf://org/model@" + tt.revision})
		if err != nil {
			t.Fatal(err)
		}
		expect(t, d.Findings, tt.want)
		if strings.Contains(fmt.Sprint(d), "HIDDEN") {
			t.Errorf("diagnosis contains the token: %v", d)
		}
	}
}
