package doctor

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"net"
	"slices"
	"strings"

	"github.com/shardwell/shardwell/internal/auth"
	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/s3"
)

// checkEndpoint verifies that a configured S3 endpoint responds, which needs no URI.
func (t target) checkEndpoint(ctx context.Context, r *checklist) {
	cfg := auth.S3Config(t.options)
	if cfg.Endpoint == "" || (t.uri != nil && t.uri.Scheme() != "s3") {
		return
	}
	err := pingEndpoint(ctx, cfg)
	if err == nil {
		r.ok("endpoint", "%s responds", cfg.Endpoint)
		return
	}
	other := cfg
	scheme, address, _ := strings.Cut(strings.ToLower(cfg.Endpoint), "://")
	other.Endpoint = "https://" + address
	if scheme == "https" {
		other.Endpoint = "http://" + address
	}
	otherErr := pingEndpoint(ctx, other)
	_, noConnection := errors.AsType[net.Error](err)
	switch {
	case !isUntrusted(err) && (otherErr == nil || isUntrusted(otherErr)):
		r.fail("endpoint", "%s: %v", cfg.Endpoint, err).
			fix("the server responds at " + other.Endpoint + ": set --endpoint to that")
	case noConnection || isUntrusted(err) || errors.Is(err, context.DeadlineExceeded):
		r.fail("endpoint", "%s: %v", cfg.Endpoint, err).
			fix("check --endpoint, --proxy and --ca-file, and that the origin is up")
	default: // some servers have their own error for unsigned requests
		r.warn("endpoint", "%s: unexpected response to an unsigned request: %v", cfg.Endpoint, err).
			fix("check that this is an S3 server; pass a URI to test it with credentials")
	}
}

func isUntrusted(err error) bool {
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	return untrusted
}

// serverAnswers lists the errors that only an S3 server returns.
var serverAnswers = []error{
	objstore.ErrNoBucket, objstore.ErrNotExist, objstore.ErrPermission, objstore.ErrCredentials, objstore.ErrThrottled,
}

// pingEndpoint lists a bucket that does not exist. The request is not signed, so it can go to any address.
func pingEndpoint(ctx context.Context, cfg s3.Config) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	cfg.Bucket = "doctor-" + strings.ToLower(rand.Text())
	cfg.Addressing = s3.AddressPath
	cfg.Credentials = s3.Credentials{Source: s3.SourceAnonymous}
	store, err := s3.New(cfg)
	if err != nil {
		return err
	}
	defer store.Close()
	_, err = store.List(ctx, objstore.ListRequest{Limit: 1})
	if slices.ContainsFunc(serverAnswers, func(answer error) bool { return errors.Is(err, answer) }) {
		return nil
	}
	return err
}
