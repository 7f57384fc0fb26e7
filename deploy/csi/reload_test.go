package csi

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/shardwell/shardwell/internal/tenant"
)

// The latest policy decides about new volumes, and an invalid one allows none. Mounted ones stay.
func TestPolicyIsReloaded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		s, log := fakeDriver(t, f, tenant.Policy{NodeIdentity: []string{"team=s3://first/"}})
		s.mustPublish(t, inline("old", s.at("old"), map[string]string{"bucketName": "first"}))
		s.driver.cfg.Policy.CADir = "/ca"
		var rule atomic.Value
		s.driver.cfg.LoadPolicy = func() (tenant.Policy, error) {
			if rule.Load() == "unreadable" {
				return tenant.Policy{NodeIdentity: []string{"*=*"}}, errors.New("unreadable")
			}
			return tenant.Policy{NodeIdentity: []string{rule.Load().(string)}}, nil
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go s.driver.followPolicy(ctx)
		const allowed, denied, invalid = codes.OK, codes.PermissionDenied, codes.Unavailable
		for _, step := range []struct {
			rule          string
			first, second codes.Code
			renews        bool
		}{
			{"team=s3://second/", denied, allowed, false},
			{"team=s3://first/", allowed, denied, true},
			{"team:s3://second/", invalid, invalid, true},
			{"unreadable", invalid, invalid, true},
			{"team=s3://first/", allowed, denied, true},
			{"other=*", denied, denied, false},
		} {
			rule.Store(step.rule)
			time.Sleep(3 * reloadInterval)
			synctest.Wait()
			_, err := s.NodePublishVolume(ctx, inline("old", s.at("old"), map[string]string{"bucketName": "first"}))
			if (err == nil) != step.renews {
				t.Errorf("after rule %q, the renewal returns %v", step.rule, err)
			}
			for bucket, want := range map[string]codes.Code{"first": step.first, "second": step.second} {
				_, err := s.NodePublishVolume(ctx, inline("new", s.at("new"), map[string]string{"bucketName": bucket}))
				if status.Code(err) != want {
					t.Errorf("after rule %q, bucket %s: %v, want %v", step.rule, bucket, err, want)
				}
				s.mustUnpublish(t, "new", s.at("new"))
			}
		}
		if !f.alive(s.at("old")) || s.driver.policy().CADir != "/ca" {
			t.Error("a reload removed a volume or the directory of the certificates")
		}
		if n := strings.Count(log.String(), "cannot reload"); n != 2 {
			t.Errorf("%d errors were logged, want one for each new cause:\n%s", n, log)
		}
	})
}
