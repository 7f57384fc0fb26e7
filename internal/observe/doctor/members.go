package doctor

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/observe/doctor/doctorpb"
	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/peer/rpc"
	"github.com/shardwell/shardwell/peer/rpc/protoconv"
)

const (
	// The members start spreadPerMember apart on average, because each sends a few origin requests, and
	// S3 allows 5,500 per second for a prefix.
	spreadPerMember = time.Millisecond
	maxSpread       = 10 * time.Second
	// examineTimeout limits a member's checks. With maxSpread, it leaves the results time to arrive
	// within checkTimeout.
	examineTimeout = 15 * time.Second
	examineGrace   = 3 * time.Second
	// maxNamedMembers limits the names in one finding.
	maxNamedMembers = 3
)

// machineOptions lists the options that may differ between machines. All others are compared, so that a
// new option is covered by default.
var machineOptions = strings.Fields(`cacheDir memory minFree stagingDir stagingQuota relayReserve diskTimeout
	scrubRate join bind peerBind advertise secretFile peerTlsDir name maxUpload zone rack weight noOwner caFile
	proxy credentialsFile profile maxOriginRequests controlSocket keeperSocket metricsBind consoleBind
	consolePasswordFile pprofBind logLevel logFormat nodeId allowUsers`)

// namingSettings lists the settings that are part of the names of cached data. Members that disagree about
// one cannot share that data.
var namingSettings = []string{"endpoint", "gcsEndpoint", "azureEndpoint", "shareWithTenants", "trustEtags"}

// sharedSettings returns what should be equal on all members, by name. It contains no secrets.
func (n Node) sharedSettings() map[string]string {
	settings := n.Config.Values()
	for _, key := range machineOptions {
		delete(settings, key)
	}
	// Spellings that yield the same origin are equal. The node has validated the endpoint.
	settings["endpoint"], _ = auth.S3Config(n.Config).Origin()
	for _, scheme := range chunk.CloudSchemes {
		settings[config.EndpointKey(scheme)], _ = auth.CloudConfig(n.Config, scheme).Origin()
	}
	settings["version"] = n.Status.Version
	settings["mounts"] = describeDeclared(n.Config.Mounts)
	settings["MTU"] = n.mtu()
	described, _ := auth.Describe(n.Config) // the identity check reports an unreadable profile
	settings["HF_ENDPOINT"] = withoutUser(described.HubEndpoint)
	// Two bytes tell keys apart, and are too few to confirm a guessed one.
	identity := sha256.Sum256(fmt.Append(nil, described.Identity.Digest, described.CloudDigests, described.HubToken))
	settings["credentials"] = fmt.Sprintf("fingerprint %x", identity[:2])
	for key, value := range settings {
		settings[key] = protoconv.Text(value)
	}
	return settings
}

// withoutUser removes any user name and password from a URL.
func withoutUser(url string) string { return url[strings.LastIndex(url, "@")+1:] }

// mtu returns the MTU of the interface that has this node's peer address, or "" if none has.
func (n Node) mtu() string {
	self := slices.IndexFunc(n.Status.Members, func(m *report.Member) bool { return m.Id == n.Status.Id })
	if self < 0 {
		return ""
	}
	own, _ := netip.ParseAddrPort(n.Status.Members[self].Address)
	interfaces, _ := net.Interfaces() // an unknown MTU is not a fault
	for _, device := range interfaces {
		addrs, _ := device.Addrs()
		for _, addr := range addrs {
			prefix, err := netip.ParsePrefix(addr.String())
			if err == nil && prefix.Addr() == own.Addr() {
				return fmt.Sprint(device.MTU)
			}
		}
	}
	return ""
}

// Examine runs this node's checks at the request of another member. The request cannot set options or credentials. It
// can only name a URI, which this node checks with its own settings.
func (s probeServer) Examine(ctx context.Context, req *doctorpb.ExamineRequest) (*doctorpb.ExamineResponse, error) {
	spread := min(req.GetSpread().AsDuration(), maxSpread)
	if err := backoff.Sleep(ctx, rand.N(max(spread, 1))); err != nil {
		return nil, err
	}
	n := s.node()
	target, err := n.newTarget(Request{URI: string(req.GetUri())})
	if err != nil {
		return nil, err
	}
	resp := &doctorpb.ExamineResponse{Settings: n.sharedSettings()}
	maps.DeleteFunc(resp.Settings, func(key, value string) bool {
		theirs, known := req.GetSettings()[key]
		return !known || theirs == value
	})
	checks := append(localChecks(n.Config),
		check{"node", func(_ context.Context, r *checklist) { checkStatus(r, n.Status) }},
		check{"peers", func(ctx context.Context, r *checklist) { n.checkPaths(ctx, r, n.neighbors()) }},
		check{"strangers", n.checkStrangers},
		check{"pin-reload", n.checkPinGap},
		check{"declared-mounts", n.checkDeclared},
		check{"endpoint", target.checkEndpoint})
	if target.uri != nil {
		checks = append(checks, check{"origin", target.check})
	}
	for _, f := range runChecksWithin(ctx, examineTimeout, checks...) {
		// Other warnings, such as of an old kernel, usually hold for all members and would only repeat.
		if f.Result == report.Fail || slices.Contains([]string{"strangers", "disk-space", "pin-reload"}, f.Check) {
			resp.Problems = append(resp.Problems, report.ToValidUTF8(f))
		}
	}
	return resp, nil
}

// An examination is the response of one member.
type examination struct {
	name string
	*doctorpb.ExamineResponse
}

func foundNoObjects(f *report.Finding) bool { return f.GetDetail() == errNoObjects.Error() }

// checkMembers has every live member examine itself, and compares the results.
func (n Node) checkMembers(ctx context.Context, r *checklist, request Request) {
	members := slices.DeleteFunc(slices.Clone(n.Status.Members), func(m *report.Member) bool {
		return m.State != "alive" && m.Id != n.Status.Id
	})
	for _, m := range members {
		if m.SlowCause != "" {
			r.warn("slow", "%s", m.Slowness()).
				fix("repair or drain that node; it is used again once it has recovered")
		}
	}
	if len(members) < 2 {
		n.checkStrangers(ctx, r)
		n.checkPinGap(ctx, r)
		return
	}
	slices.SortFunc(members, func(a, b *report.Member) int { return strings.Compare(a.Name, b.Name) })
	ids := protoconv.Slice(members, (*report.Member).GetId)
	spread := min(time.Duration(len(ids))*spreadPerMember, maxSpread)
	req := &doctorpb.ExamineRequest{
		Settings: n.sharedSettings(),
		Uri:      []byte(request.URI),
		Spread:   durationpb.New(spread),
	}
	timeout := spread + examineTimeout + examineGrace
	limited, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	responses, failures := rpc.GatherAll[doctorpb.ExamineResponse](limited, n.Endpoint, ids,
		doctorpb.Probe_Examine_FullMethodName, req, rpc.Timeout(timeout))
	var (
		results []examination
		silent  []string
		cause   error
	)
	for _, m := range members {
		if resp := responses[m.Id]; resp != nil {
			if request.Writable { // the directory of a new job is empty
				resp.Problems = slices.DeleteFunc(resp.Problems, foundNoObjects)
			}
			results = append(results, examination{m.Name, resp})
		} else {
			silent = append(silent, m.Name)
			cause = cmp.Or(cause, failures[m.Id])
		}
	}
	before := len(*r)
	if len(silent) > 0 {
		r.warn("cluster", "%s did not report: %v", nameSome(silent), cause).fix("run doctor on those nodes")
	}
	compareSettings(r, req.Settings, results)
	reportProblems(r, results)
	if len(*r) == before {
		r.ok("cluster", "all %d members have the same settings and pass their own checks", len(results))
	}
}

// compareSettings reports each setting that has several values. own holds those of this node.
func compareSettings(r *checklist, own map[string]string, results []examination) {
	for _, key := range slices.Sorted(maps.Keys(own)) {
		names := make(map[string][]string) // by value
		for _, e := range results {
			value, differs := e.GetSettings()[key]
			if !differs {
				value = own[key]
			}
			names[value] = append(names[value], e.name)
		}
		if len(names) < 2 {
			continue
		}
		values := slices.SortedFunc(maps.Keys(names), func(a, b string) int {
			return cmp.Or(cmp.Compare(len(names[b]), len(names[a])), strings.Compare(a, b))
		})
		groups := protoconv.Slice(values, func(value string) string {
			return fmt.Sprintf("%q on %s", value, nameSome(names[value]))
		})
		detail := key + " is " + strings.Join(groups[:min(len(groups), maxNamedMembers)], ", but ")
		if len(groups) > maxNamedMembers {
			detail += fmt.Sprintf(", and has %d more values", len(groups)-maxNamedMembers)
		}
		switch {
		case slices.Contains(namingSettings, key):
			r.fail("settings", "%s", detail).
				fix("use exactly the same value on all nodes: those that differ each download their own copy")
		case key == "credentials":
			r.warn("settings", "%s", detail).fix("unless that is intended, correct them; pass a URI to test each")
		default:
			r.warn("settings", "%s", detail).fix("use the same value on all nodes, unless the difference is intended")
		}
	}
}

// reportProblems adds one finding for each check that fails on some members.
func reportProblems(r *checklist, results []examination) {
	first := make(map[string]*report.Finding) // by check
	names := make(map[string][]string)
	for _, e := range results {
		for _, p := range e.GetProblems() {
			check := p.GetCheck()
			first[check] = cmp.Or(first[check], p)
			names[check] = append(names[check], e.name)
		}
	}
	for _, check := range slices.Sorted(maps.Keys(first)) {
		p := first[check]
		affected := slices.Compact(names[check])
		result := report.Fail
		// A failure on every member is only a warning. Either the local checks report it too, or it is intended, as
		// when nodes have no permissions of their own.
		if p.Result == report.Warn || len(affected) == len(results) {
			result = report.Warn
		}
		r.add(result, check, "on %s: %s", nameSome(affected), p.GetDetail()).fix(p.GetRemedy())
	}
}

// nameSome lists the first few names and counts the others.
func nameSome(names []string) string {
	if len(names) <= maxNamedMembers {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:maxNamedMembers], ", "), len(names)-maxNamedMembers)
}
