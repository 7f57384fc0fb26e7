package csi

import (
	"context"
	"reflect"
	"time"

	"github.com/shardwell/shardwell/objstore/backoff"
)

// reloadInterval is small beside the minute that the kubelet takes to update a mounted ConfigMap.
const reloadInterval = 5 * time.Second

// policy returns the current policy.
func (d *Driver) policy() Policy {
	d.policyMu.Lock()
	defer d.policyMu.Unlock()
	return d.cfg.Policy
}

// followPolicy reloads the policy until ctx is done. An invalid policy is logged once and changes nothing:
// it reaches all nodes at the same time, so refusing volumes would turn a typing error into an outage.
func (d *Driver) followPolicy(ctx context.Context) error {
	lastError := ""
	for backoff.Sleep(ctx, reloadInterval) == nil {
		err := d.reloadPolicy()
		switch {
		case err == nil:
			lastError = ""
		case err.Error() != lastError:
			lastError = err.Error()
			d.log.Error("csi: cannot reload the tenant policy; keeping the previous one", "error", err)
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
	policy.caDir = d.cfg.Policy.caDir
	if !reflect.DeepEqual(policy, d.cfg.Policy) {
		d.cfg.Policy = policy
		d.log.Info("csi: reloaded the tenant policy")
	}
	return nil
}
