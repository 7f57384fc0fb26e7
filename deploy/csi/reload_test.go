package csi

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// The latest valid policy decides about new volumes. Mounted ones stay.
func TestPolicyIsReloaded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		s, log := fakeDriver(t, f, Policy{NodeIdentity: []string{"team=s3://first/"}})
		s.mustPublish(t, inline("old", s.at("old"), map[string]string{"bucketName": "first"}))
		s.driver.cfg.Policy.caDir = "/ca"
		rules := make(chan string, 1)
		s.driver.cfg.LoadPolicy = func() (Policy, error) {
			select {
			case rule := <-rules:
				return Policy{NodeIdentity: []string{rule}}, nil
			default:
				return Policy{NodeIdentity: []string{"*=*"}}, errors.New("unreadable")
			}
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go s.driver.followPolicy(ctx)
		for _, step := range []struct{ rule, allowed string }{
			{"team=s3://second/", "second"}, {"team:s3://first/", "second"}, {"team=s3://first/", "first"}, {"other=*", ""},
		} {
			rules <- step.rule
			time.Sleep(3 * reloadInterval)
			synctest.Wait()
			for _, bucket := range []string{"first", "second"} {
				want := codes.PermissionDenied
				if bucket == step.allowed {
					want = codes.OK
				}
				_, err := s.NodePublishVolume(ctx, inline("new", s.at("new"), map[string]string{"bucketName": bucket}))
				if status.Code(err) != want {
					t.Errorf("after rule %q, bucket %s: %v, want %v", step.rule, bucket, err, want)
				}
				s.mustUnpublish(t, "new", s.at("new"))
			}
		}
		if !f.alive(s.at("old")) || s.driver.policy().caDir != "/ca" {
			t.Error("a reload removed a volume or the directory of the certificates")
		}
		if n := strings.Count(log.String(), "cannot reload"); n != 5 {
			t.Errorf("%d errors were logged, want one for each new cause:\n%s", n, log)
		}
	})
}
