package main

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/objects"
)

// A describedNode is a node that can report its settings. It may run in this process or in another.
type describedNode interface {
	Settings(ctx context.Context) (auth.Settings, error)
}

// newRequest builds a request that makes node read uri with the settings in cfg. It fails if node cannot use them.
func newRequest(ctx context.Context, node describedNode, cfg config.Resolved, uri string) (auth.Request, error) {
	u, err := config.ParseURI(uri)
	if err != nil {
		return auth.Request{}, err
	}
	if cfg.NodeSettings && !hasNodeFlags(cfg) {
		return auth.NewRequest(cfg, auth.Settings{}, u) // there is nothing to compare
	}
	settings, err := node.Settings(ctx)
	if err != nil {
		return auth.Request{}, err
	}
	values := cfg.Values()
	for _, o := range cfg.Settings() {
		if isNodeFlag(o) && values[o.Key] != settings.Options[o.Key] {
			return auth.Request{}, usagef(
				"--%s cannot be changed on the running node: set it when starting the node", o.Name)
		}
	}
	return auth.NewRequest(cfg, settings, u)
}

// reportDifferences tells the user if request does not use the node's endpoint or credentials, and what that costs.
func reportDifferences(s streams, request auth.Request) {
	if request.Endpoint != request.NodeEndpoint {
		fmt.Fprintf(s.err, "the endpoint %s differs from the node's, %s, and shares no cached data with it\n",
			request.Endpoint, request.NodeEndpoint)
	}
	if !request.HasKeys() {
		return
	}
	fmt.Fprintf(s.err, "using this command's %s credentials; add --node-settings to use the node's\n",
		request.Provider())
	if request.MissesWarmData {
		fmt.Fprintln(s.err, "data that was warmed or pinned with the node's credentials will be downloaded again")
	}
}

// isNodeFlag reports whether o is a flag that applies only when a node starts.
func isNodeFlag(o config.Setting) bool { return o.Source.Kind == "flag" && o.NodeOnly }

func hasNodeFlags(cfg config.Resolved) bool { return slices.ContainsFunc(cfg.Settings(), isNodeFlag) }

// An authenticatedSource adds the command's credentials to each request. They may change while a
// long command runs.
type authenticatedSource struct {
	source
	request auth.Request
}

func (a authenticatedSource) List(ctx context.Context, req objects.ListRequest,
	yield func(objects.Entry) error) (err error) {
	req.Credentials, err = a.request.Credentials(ctx)
	if err != nil {
		return err
	}
	return a.source.List(ctx, req, yield)
}

func (a authenticatedSource) Read(ctx context.Context, req objects.ReadRequest,
	begin func(objects.Entry) error, write func([]byte) error) (err error) {
	req.Credentials, err = a.request.Credentials(ctx)
	if err != nil {
		return err
	}
	return a.source.Read(ctx, req, begin, write)
}

// originExamples has a URI for each scheme. Which settings apply depends only on the scheme.
var originExamples = map[string]string{
	"s3": "s3://bucket", "gs": "gs://bucket", "az": "az://container", "hf": "hf://owner/name", "file": "file:///",
}

// addOrigin records that the warm-up reads uri, which may be a pattern.
func (o *warmOptions) addOrigin(uri string) {
	scheme, _, _ := strings.Cut(uri, "://")
	if originExamples[scheme] != "" && !slices.Contains(o.origins, scheme) {
		o.origins = append(o.origins, scheme)
	}
}

// compareSettings sets o.options, which the node later refuses if they select another origin. It fails if the command
// has other credentials than the node, because a warm-up runs on nodes that never see the command's keys.
func (o *warmOptions) compareSettings(ctx context.Context, node describedNode, cfg config.Resolved) error {
	o.options = make(map[string]string)
	for _, scheme := range o.origins {
		request, err := newRequest(ctx, node, cfg, originExamples[scheme])
		if err != nil {
			return err
		}
		if request.HasKeys() {
			return usagef("this command has other %s credentials than the node, and warm-ups use the node's: "+
				"add --node-settings to accept that, or mount the data and warm the directory", request.Provider())
		}
		maps.Copy(o.options, request.Options)
	}
	return nil
}
