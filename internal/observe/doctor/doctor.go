// Package doctor diagnoses a node's machine, configuration and origin access, and its cluster.
//
// Three rules find faults in a cluster. Every member must pass its own checks. Settings that are not specific to a
// machine must be equal on all members. Every protocol must work between members, even with full-sized packets.
//
// The checks run inside the node if one is running, because its limits, credentials and network
// may differ from those of the operator's shell. Without a node, they predict what would happen
// if one were started with the same configuration.
package doctor

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/dataset"
	"github.com/shardwell/shardwell/internal/dataset/pinstore"
	"github.com/shardwell/shardwell/internal/mount"
	"github.com/shardwell/shardwell/internal/report"
	"github.com/shardwell/shardwell/objstore/origin"
	"github.com/shardwell/shardwell/peer/rpc"
)

// checkTimeout limits each check. If the origin has not responded by then, origin.Pool.FailFast
// says so.
const checkTimeout = 30 * time.Second

// A Node gives the checks access to a running node.
type Node struct {
	Config   config.Config
	Status   *report.Status
	Events   []*report.Event // the recent messages of the log
	Endpoint *rpc.Endpoint
	Gossip   Gossip
	Blocks   Blocks
	Auth     *auth.Authorizer
	Origins  *origin.Pool
	Mounts   []*mount.Mount
	Pins     []dataset.Pin
	PinGap   *pinstore.Gap // nil if there is none
	Declared []mount.DeclaredState
}

// A Request selects the checks of a diagnosis.
type Request struct {
	URI         string            // optional; a location to test access to
	Options     map[string]string // see config.Config.WithAttributes
	Credentials auth.Credentials  // override the credentials selected by Options
	Writable    bool              // also test writes under URI
}

// Diagnose checks a running node. It returns an error only for an invalid request or if ctx is done.
func Diagnose(ctx context.Context, n Node, req Request) (*report.Diagnosis, error) {
	return n.diagnose(ctx, req,
		check{"node", func(_ context.Context, r *checklist) { checkStatus(r, n.Status) }},
		check{"log", n.checkLog},
		check{"zones", func(_ context.Context, r *checklist) { checkZones(r, n.Status.Members) }},
		check{"pins", func(_ context.Context, r *checklist) { checkPins(r, n.Pins) }},
		check{"declared-mounts", n.checkDeclared},
		check{"peers", n.checkPeers},
		check{"cluster", func(ctx context.Context, r *checklist) { n.checkMembers(ctx, r, req) }})
}

// Preflight checks whether a node with the configuration cfg could run on this machine. Origin settings that would keep
// the node from starting are reported as a finding. It returns an error only for an invalid request or if ctx is done.
func Preflight(ctx context.Context, cfg config.Config, req Request) (*report.Diagnosis, error) {
	if u, err := config.ParseURI(req.URI); err == nil && u.Dir != "" {
		cfg.OriginDirs = append(cfg.OriginDirs, u.Dir) // as for a temporary node
	}
	log := slog.New(slog.DiscardHandler)
	pool, err := origin.New(auth.PoolConfig(cfg, log))
	if err != nil {
		return CannotStart("origin", err, "correct that setting"), nil
	}
	defer pool.Close()
	n := Node{Config: cfg, Status: new(report.Status), Origins: pool, Auth: auth.New(cfg, pool, log)}
	return n.diagnose(ctx, req, check{"ports", n.checkPorts}, check{"files", n.checkFiles},
		check{"seeds", n.checkSeeds})
}

// CannotStart returns a diagnosis in which the named check has failed with err. Use it for an error that prevents the
// other checks from running.
func CannotStart(name string, err error, remedy string) *report.Diagnosis {
	var r checklist
	r.fail(name, "%v", err).fix(remedy + ", then run doctor again for the remaining checks")
	return &report.Diagnosis{Findings: r}
}

func (n Node) diagnose(ctx context.Context, req Request, extra ...check) (*report.Diagnosis, error) {
	d := &report.Diagnosis{Node: n.Status.Node}
	target, err := n.newTarget(req)
	if err != nil {
		return d, err
	}
	checks := append(localChecks(n.Config), check{"clock", checkClock}, check{"throughput", n.checkLink})
	checks = append(append(checks, extra...), check{"endpoint", target.checkEndpoint}, check{"origin", target.check})
	d.Findings = runChecks(ctx, checks...)
	return d, ctx.Err()
}

// StaleMounts reports the mounts whose node has exited. It is separate from [Diagnose] because the
// node may run in another mount namespace than the user.
func StaleMounts(ctx context.Context) []*report.Finding {
	return runChecks(ctx, check{"mounts", checkMounts})
}

// Warnings returns the problems with this machine and cfg, or none if ctx is done. It sends no network requests.
func Warnings(ctx context.Context, cfg config.Config) (list []*report.Finding) {
	for _, f := range runChecks(ctx, localChecks(cfg)...) {
		if (f.Result == report.Warn || f.Result == report.Fail) && ctx.Err() == nil {
			list = append(list, f)
		}
	}
	return list
}

func localChecks(cfg config.Config) []check {
	checks := []check{
		{"machine", func(_ context.Context, r *checklist) { inspectMachine().check(r, cfg) }},
		{"config", func(_ context.Context, r *checklist) { checkConfig(r, cfg) }},
	}
	for _, dir := range cfg.CacheDirs {
		checks = append(checks,
			check{"cache-dir " + dir.Path, func(_ context.Context, r *checklist) { checkCacheDir(r, dir, cfg) }})
	}
	for _, dir := range cfg.OriginDirs {
		checks = append(checks,
			check{"origin-dir " + dir, func(_ context.Context, r *checklist) { checkOriginDir(r, dir) }})
	}
	return checks
}

// A check adds findings to a report. Its name appears only if it times out.
type check struct {
	name string
	run  func(context.Context, *checklist)
}

// runChecks runs checks concurrently and returns their findings in order. It abandons a check that
// times out, because a system call on a failed disk cannot be canceled.
func runChecks(ctx context.Context, checks ...check) checklist {
	return runChecksWithin(ctx, checkTimeout, checks...)
}

func runChecksWithin(ctx context.Context, timeout time.Duration, checks ...check) checklist {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	reports := make([]checklist, len(checks))
	var wg sync.WaitGroup
	for i, c := range checks {
		done := make(chan checklist, 1)
		go func() {
			var r checklist
			c.run(ctx, &r)
			done <- r
		}()
		wg.Go(func() {
			select {
			case reports[i] = <-done:
			case <-ctx.Done():
				reports[i].fail("timeout", "%s did not finish within %v", c.name, timeout).
					fix("look for a hung disk or network file system in dmesg, and for dropped packets")
			}
		})
	}
	wg.Wait()
	return slices.Concat(reports...)
}

// A checklist accumulates findings.
type checklist []*report.Finding

func (r *checklist) add(result, name, format string, args ...any) *checklist {
	*r = append(*r, &report.Finding{Check: name, Result: result, Detail: fmt.Sprintf(format, args...)})
	return r
}

func (r *checklist) ok(name, format string, args ...any)   { r.add(report.OK, name, format, args...) }
func (r *checklist) skip(name, format string, args ...any) { r.add(report.Skip, name, format, args...) }

func (r *checklist) warn(name, format string, args ...any) *checklist {
	return r.add(report.Warn, name, format, args...)
}

func (r *checklist) fail(name, format string, args ...any) *checklist {
	return r.add(report.Fail, name, format, args...)
}

// fix sets the remedy of the most recent finding.
func (r *checklist) fix(remedy string) { (*r)[len(*r)-1].Remedy = remedy }
