package s3

import (
	"encoding/xml"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

// A page contains only unique names under the prefix.
func FuzzParsePage(f *testing.F) {
	for _, s := range []string{
		"", "<ListBucketResult/>", "<Error><Code>SlowDown</Code></Error>",
		"<ListBucketResult><EncodingType>url</EncodingType><IsTruncated>true</IsTruncated><Contents><Key>p%2Fa+b</Key><Size>5</Size></Contents></ListBucketResult>",
		"<ListBucketResult><IsTruncated>true</IsTruncated><NextMarker>p/\x01</NextMarker><CommonPrefixes><Prefix>p/&#x2;</Prefix></CommonPrefixes></ListBucketResult>",
		"<ListBucketResult><Contents><Key>p/&#;&#x;&#xFFFFFFFF;&#99999999999;</Key></Contents></ListBucketResult>",
	} {
		f.Add([]byte(s), "p/", "1:p/a")
	}
	f.Fuzz(func(t *testing.T, data []byte, prefix, token string) {
		page, err := parsePage(data, objstore.ListRequest{Prefix: prefix, Delimiter: "/", Token: token})
		if err != nil {
			return
		}
		seen := make(map[string]bool)
		check := func(name string) {
			if name == "" || !strings.HasPrefix(name, prefix) || seen[name] {
				t.Errorf("name %q under prefix %q", name, prefix)
			}
			seen[name] = true
		}
		for _, o := range page.Objects {
			check(o.Key)
		}
		for _, p := range page.Prefixes {
			check(p)
		}
		if page.Next != "" && (page.Next == token || len(page.Next) < 3) {
			t.Errorf("next %q after %q", page.Next, token)
		}
	})
}

// Keys survive both raw control characters and character references.
func FuzzNamesSurviveXML(f *testing.F) {
	for _, s := range []string{"plain", "a\x01b", "\r\n\t", "&#x1;", "&amp;", "日本", "+ %2B", "\x1f"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, key string) {
		if key == "" || len(key) > 1024 || !utf8.ValidString(key) || strings.ContainsFunc(key, noXML) {
			return
		}
		var raw, refs strings.Builder
		for _, c := range key {
			if c < 0x20 {
				raw.WriteRune(c)
				fmt.Fprintf(&refs, "&#x%X;", c)
				continue
			}
			for _, b := range []*strings.Builder{&raw, &refs} {
				if err := xml.EscapeText(b, []byte(string(c))); err != nil {
					t.Fatal(err)
				}
			}
		}
		for _, text := range []string{raw.String(), refs.String()} {
			page, err := parsePage([]byte("<ListBucketResult><Contents><Key>"+text+"</Key></Contents></ListBucketResult>"), objstore.ListRequest{})
			if err != nil || len(page.Objects) != 1 || page.Objects[0].Key != key {
				t.Errorf("%q as %q: %+v, %v", key, text, page, err)
			}
		}
	})
}

// noXML reports whether c is invalid in both XML and S3 keys, or reserved by escapeControls.
func noXML(c rune) bool {
	return c == 0 || c == 0xFFFE || c == 0xFFFF || (c >= escapeBase && c < escapeBase+0x20)
}

func FuzzParseVersions(f *testing.F) {
	f.Add([]byte("<ListVersionsResult><IsTruncated>true</IsTruncated><NextKeyMarker>p</NextKeyMarker><Version><Key>p</Key>" +
		"<ETag>e</ETag><VersionId>1</VersionId><IsLatest>true</IsLatest></Version></ListVersionsResult>"))
	f.Fuzz(func(t *testing.T, data []byte) {
		s := &Store{cfg: Config{TrustETags: true}}
		page, _ := s.parseVersions(data, objstore.ListRequest{Prefix: "p"})
		for _, o := range page.Objects {
			if !strings.HasPrefix(o.Key, "p") || o.Size < 0 || chunk.ParseVersion(o.ETag).String() != o.ETag {
				t.Errorf("invalid entry %+v", o)
			}
		}
	})
}

func TestTrustedETagHosts(t *testing.T) {
	for host, want := range map[string]bool{
		"s3.amazonaws.com": true, "s3.cn-north-1.amazonaws.com.cn": true, "s3-fips.dualstack.us-east-2.amazonaws.com": true,
		"account.r2.cloudflarestorage.com": true, "minio.us-east-1.elb.amazonaws.com": false, "s3.example.com": false,
	} {
		if got := trustedETagHosts.MatchString(host); got != want {
			t.Errorf("%s: trusted = %v, want %v", host, got, want)
		}
	}
}

func TestIgnoredRangeBecomesPermanent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := new(Store)
		permanent := func() bool {
			header := http.Header{"Etag": {"e"}}
			x := &exchange{status: 200, header: header, object: parseObject(header), body: http.NoBody}
			_, err := s.openRange(t.Context(), x, "e", 1, 1)
			return objstore.IsPermanent(err)
		}
		if permanent() {
			t.Error("the first ignored range is a permanent error")
		}
		time.Sleep(2 * rangeGrace)
		if !permanent() {
			t.Error("the error is still transient after the grace period")
		}
		s.rangesWork.Store(true)
		if permanent() {
			t.Error("the error is permanent although ranges have worked")
		}
	})
}
