package objstore

import "context"

type testDownloadKey struct{}

// AsTestDownload returns a context that marks its requests as test downloads, which only measure the network path to
// the origin. See [UserAgentSuffix].
func AsTestDownload(ctx context.Context) context.Context {
	return context.WithValue(ctx, testDownloadKey{}, true)
}

// UserAgentSuffix returns the text that a store appends to its user agent: " (test)" for [AsTestDownload], followed by
// " (hedge)" if [IsHedge] is true. The origin's access log then shows why the same bytes were requested twice.
func UserAgentSuffix(ctx context.Context) string {
	var suffix string
	if ctx.Value(testDownloadKey{}) != nil {
		suffix += " (test)"
	}
	if IsHedge(ctx) {
		suffix += " (hedge)"
	}
	return suffix
}
