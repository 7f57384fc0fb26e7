package s3

import (
	"context"
	"encoding/xml"
	"io"
	"net/http"
	"net/url"
)

// NeverVersioned reports whether GetBucketVersioning confirms that versioning has never been
// enabled. It returns false if the request fails.
func (s *Store) NeverVersioned(ctx context.Context) bool {
	x := s.do(ctx, query{method: http.MethodGet, params: url.Values{"versioning": {""}}})
	defer x.discard()
	var config struct {
		XMLName xml.Name `xml:"VersioningConfiguration"`
		Status  string
	}
	return !x.failed() && xml.NewDecoder(io.LimitReader(x.body, maxErrorBytes)).Decode(&config) == nil &&
		config.Status == ""
}
