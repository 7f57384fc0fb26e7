package s3

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials/ec2rolecreds"
	"github.com/aws/aws-sdk-go-v2/credentials/processcreds"
	"github.com/aws/aws-sdk-go-v2/credentials/stscreds"
	"github.com/aws/aws-sdk-go-v2/service/sts"
	"github.com/aws/smithy-go/logging"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/internal/httpio"
)

// A resolver retrieves keys with the AWS SDK. It reads the environment and the profile on every
// retrieval, so edits take effect without a restart. It is not safe for concurrent use.
type resolver struct {
	cfg         Config
	hadInstance bool // instance metadata has supplied keys before
	hadOther    bool // another provider has
}

// retrieve returns new keys. The error is [objstore.ErrCredentials] unless it is transient.
func (r *resolver) retrieve(ctx context.Context) (aws.Credentials, error) {
	provider, err := r.provider(ctx)
	if err != nil {
		return aws.Credentials{}, fmt.Errorf("%w: %s", objstore.ErrCredentials, oneLine(err))
	}
	instance := aws.IsCredentialsProvider(provider, (*ec2rolecreds.Provider)(nil))
	if instance && r.hadOther {
		return aws.Credentials{}, fmt.Errorf("%w: the profile no longer has credentials", objstore.ErrCredentials)
	}
	keys, err := provider.Retrieve(ctx)
	switch {
	case err == nil && !keys.HasKeys():
		return keys, fmt.Errorf("%w: the credential source returned empty keys", objstore.ErrCredentials)
	case err == nil:
		r.hadInstance, r.hadOther = instance, !instance
		return keys, nil
	case instance && !r.hadInstance && !isOverloaded(err):
		// Instance metadata ends the chain, and most machines do not have it.
		return keys, fmt.Errorf("%w: none found in AWS_ACCESS_KEY_ID, profiles, web identity, container or "+
			"instance metadata; use --anonymous for a public bucket", objstore.ErrCredentials)
	case ctx.Err() != nil:
		return keys, fmt.Errorf("%w within %v", ErrCredentialsPending, retrieveTimeout)
	case isOverloaded(err), errors.Is(err, context.DeadlineExceeded), errors.Is(err, io.ErrUnexpectedEOF),
		errors.As(err, new(*url.Error)) && !objstore.IsPermanent(httpio.ClassifyError(err)):
		return keys, fmt.Errorf("credential source unavailable: %s", oneLine(err))
	}
	return keys, fmt.Errorf("%w: %s", objstore.ErrCredentials, oneLine(err))
}

// oneLine flattens err. The result no longer matches context errors, which would stop retries.
func oneLine(err error) string { return strings.Join(strings.Fields(err.Error()), " ") }

// isOverloaded reports whether err is a throttling or server error response.
func isOverloaded(err error) bool {
	var response interface{ HTTPStatusCode() int }
	if !errors.As(err, &response) {
		return false
	}
	status := response.HTTPStatusCode()
	return status == http.StatusTooManyRequests || status == http.StatusRequestTimeout || status >= 500 ||
		retry.IsErrorThrottles(retry.DefaultThrottles).IsErrorThrottle(err).Bool()
}

func (r *resolver) provider(ctx context.Context) (aws.CredentialsProvider, error) {
	c := r.cfg.Credentials
	client, err := r.httpClient()
	if err != nil {
		return nil, err
	}
	if c.Source == SourceWebIdentity {
		options := sts.Options{Region: cmp.Or(r.cfg.Region, defaultRegion), HTTPClient: client, RetryMaxAttempts: 1}
		if endpoint := cmp.Or(c.STSEndpoint, os.Getenv("AWS_ENDPOINT_URL_STS")); endpoint != "" {
			options.BaseEndpoint = &endpoint
		}
		return stscreds.NewWebIdentityRoleProvider(sts.New(options), c.RoleARN, c.Token), nil
	}
	location := locateProfile(c)
	profile, err := location.load()
	if err != nil {
		return nil, err
	}
	if c.Source == SourceFile || profile.RoleARN != "" {
		if err := requireCredentials(c, location, profile); err != nil {
			return nil, err
		}
	}
	cfg, err := config.LoadDefaultConfig(ctx, func(o *config.LoadOptions) error {
		o.SharedCredentialsFiles, o.SharedConfigFiles = []string{location.credentialsFile}, []string{location.configFile}
		if c.Source == SourceFile { // an explicit profile takes precedence over the environment
			o.SharedConfigProfile = profile.Profile
		}
		o.Region, o.DefaultRegion = r.cfg.Region, defaultRegion
		o.HTTPClient, o.Logger = client, logging.Nop{}
		o.Retryer = func() aws.Retryer { return aws.NopRetryer{} } // objstore.Retry does that
		o.CredentialsCacheOptions = func(o *aws.CredentialsCacheOptions) { o.ExpiryWindow = 0 }
		o.ProcessCredentialOptions = func(o *processcreds.Options) { o.Timeout = retrieveTimeout }
		return nil
	})
	if err == nil && aws.IsCredentialsProvider(cfg.Credentials, (*processcreds.Provider)(nil)) {
		return processProvider(restoreQuotes(profile.CredentialProcess, location)), nil
	}
	return cfg.Credentials, err
}

// requireCredentials fails if the SDK would fall back from profile to the machine's identity.
func requireCredentials(c Credentials, location profileLocation, profile config.SharedConfig) error {
	if c.File != "" {
		if err := unix.Access(c.File, unix.R_OK); err != nil {
			return fmt.Errorf("credentials file %s: %w", c.File, err)
		}
	}
	if !profile.Credentials.HasKeys() && cmp.Or(profile.SourceProfileName, profile.CredentialSource,
		profile.CredentialProcess, profile.WebIdentityTokenFile, profile.SSOSessionName, profile.SSOStartURL,
		profile.LoginSession) == "" {
		return fmt.Errorf("profile %q in %s has no credentials", cmp.Or(location.name, "default"), location.credentialsFile)
	}
	return nil
}

// httpClient returns the client for credential services. It uses the origin's CA file and proxy,
// but reaches agents and instance metadata directly.
func (r *resolver) httpClient() (*awshttp.BuildableClient, error) {
	base, err := newTransport(r.cfg)
	if err != nil {
		return nil, err
	}
	return awshttp.NewBuildableClient().WithTransportOptions(func(t *http.Transport) {
		t.TLSClientConfig, t.DisableKeepAlives = base.TLSClientConfig, true
		t.Proxy = func(req *http.Request) (*url.URL, error) {
			if addr, err := netip.ParseAddr(req.URL.Hostname()); base.Proxy == nil || err == nil && IsLocalAddr(addr) {
				return nil, nil
			}
			return base.Proxy(req)
		}
	}), nil
}

// restoreQuotes undoes the SDK's removal of a value's first and last quote, which breaks a command
// such as "/my helper" "arg".
func restoreQuotes(command string, location profileLocation) string {
	for _, file := range []string{location.credentialsFile, location.configFile} {
		text, _ := os.ReadFile(file) // either file may be missing
		for _, quoted := range []string{`"` + command + `"`, `'` + command + `'`} {
			if strings.Contains(string(text), quoted) {
				return quoted
			}
		}
	}
	return command
}

// A processProvider is a credential_process command. Unlike the SDK's default, it kills the whole
// process group on timeout, reports the command's stderr, and keeps its stdout out of errors.
type processProvider string

func (p processProvider) Retrieve(ctx context.Context) (aws.Credentials, error) {
	var stderr prefixBuffer
	build := processcreds.NewCommandBuilderFunc(func(ctx context.Context) (*exec.Cmd, error) {
		cmd := exec.CommandContext(ctx, "sh", "-c", string(p))
		cmd.Stderr, cmd.WaitDelay = &stderr, time.Second
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
		cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
		return cmd, nil
	})
	keys, err := processcreds.NewProviderCommand(build).Retrieve(ctx)
	var exit *exec.ExitError
	switch {
	case err == nil:
		return keys, nil
	case errors.As(err, &exit):
		return keys, fmt.Errorf("credential_process: %w: %s", exit, httpio.Clip(string(stderr)))
	case errors.Is(err, exec.ErrNotFound):
		return keys, fmt.Errorf("credential_process: %w", err)
	}
	return keys, errors.New("credential_process did not print valid version 1 credentials")
}

// A prefixBuffer keeps the first httpio.MaxMessageBytes written to it.
type prefixBuffer []byte

func (b *prefixBuffer) Write(p []byte) (int, error) {
	*b = append(*b, p[:min(len(p), httpio.MaxMessageBytes-len(*b))]...)
	return len(p), nil
}
