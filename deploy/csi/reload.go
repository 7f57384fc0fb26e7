package csi

import (
	"context"
	"reflect"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/shardwell/shardwell/base/backoff"
	"github.com/shardwell/shardwell/internal/tenant"
)

// reloadInterval is how often the policy is read. The kubelet takes about a minute to update a mounted ConfigMap.
const reloadInterval = 5 * time.Second

// errPolicyInvalid becomes an event of a tenant's Pod. It omits the cause, which may quote another tenant's rule.
var errPolicyInvalid = status.Error(codes.Unavailable, "the tenant policy is invalid: "+
	"an administrator must correct the chart value csi.config; the log of the csi container has the cause")

// policy returns the current policy.
func (d *Driver) policy() tenant.Policy {
	d.policyMu.Lock()
	defer d.policyMu.Unlock()
	return d.cfg.Policy
}

// followPolicy reloads the policy until ctx is done. While it is invalid, new volumes are refused, because the
// change may have revoked a rule. Published volumes renew their credentials under the previous policy.
func (d *Driver) followPolicy(ctx context.Context) error {
	lastError := ""
	for backoff.Sleep(ctx, reloadInterval) == nil {
		err := d.reloadPolicy()
		d.policyInvalid.Store(err != nil)
		switch {
		case err == nil:
			lastError = ""
		case err.Error() != lastError:
			lastError = err.Error()
			d.log.Error("csi: cannot reload the tenant policy; refusing new volumes", "error", err)
		}
	}
	return nil
}

func (d *Driver) reloadPolicy() error {
	policy, err := d.cfg.LoadPolicy()
	if err != nil {
		return err
	}
	if err := policy.Validate(); err != nil {
		return err
	}
	d.policyMu.Lock()
	defer d.policyMu.Unlock()
	policy.CADir = d.cfg.Policy.CADir
	if !reflect.DeepEqual(policy, d.cfg.Policy) {
		d.cfg.Policy = policy
		d.log.Info("csi: reloaded the tenant policy")
	}
	return nil
}
