package s3

import (
	"fmt"
	"strings"
	"testing"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/chunk"
)

func TestListPageWithOddElements(t *testing.T) {
	object := func(key string, size int64) string {
		return fmt.Sprintf("<Contents><Key>%s</Key><ETag>e</ETag><Size>%d</Size></Contents>", key, size)
	}
	for _, c := range []struct{ body, delimiter, token, want string }{
		{body: object("", 1)},
		{body: object(strings.Repeat("k", chunk.MaxKeyBytes+1), 1)},
		{body: object("k", chunk.MaxObjectBytes+1)},
		{body: object("k", -1), want: `k 0 ""`},
		{body: "<Contents><Key>k</Key><ETag>e</ETag></Contents>", want: `k 0 ""`},
		{body: object(tokenV2, 1), token: tokenV2, want: tokenV2 + ` 1 "e"`},
		{body: "<CommonPrefixes><Prefix>d/</Prefix></CommonPrefixes>"},
		{body: "<CommonPrefixes><Prefix></Prefix></CommonPrefixes>", delimiter: "/"},
		{body: "<NextContinuationToken>t</NextContinuationToken>", want: tokenV2 + "t"},
		{body: "<NextMarker>k</NextMarker>", want: tokenV1 + "k"},
		{body: "<IsTruncated>true</IsTruncated>", token: tokenV2 + "t", want: errNoNextPage.Error()},
	} {
		req := objstore.ListRequest{Delimiter: c.delimiter, Token: c.token}
		page, err := parsePage([]byte("<ListBucketResult>"+c.body+"</ListBucketResult>"), req)
		got := strings.Join(page.Prefixes, " ") + page.Next
		for _, o := range page.Objects {
			got += fmt.Sprintf("%s %d %q", o.Key, o.Size, o.ETag)
		}
		if err != nil {
			got = err.Error()
		}
		if got != c.want {
			t.Errorf("%.100s: got %q, want %q", c.body, got, c.want)
		}
	}
}
