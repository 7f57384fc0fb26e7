package s3

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/aws/retry"
	awshttp "github.com/aws/aws-sdk-go-v2/aws/transport/http"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/aws/aws-sdk-go-v2/credentials"
	"github.com/aws/aws-sdk-go-v2/credentials/ec2rolecreds"
	"github.com/aws/aws-sdk-go-v2/credentials/endpointcreds"
	"github.com/aws/aws-sdk-go-v2/credentials/processcreds"
	"github.com/aws/aws-sdk-go-v2/credentials/ssocreds"
	"github.com/aws/aws-sdk-go-v2/credentials/stscreds"
	"github.com/aws/aws-sdk-go-v2/service/sts"
	ststypes "github.com/aws/aws-sdk-go-v2/service/sts/types"
	"github.com/aws/smithy-go/logging"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/objstore"
	"github.com/shardwell/shardwell/objstore/internal/credcache"
	"github.com/shardwell/shardwell/objstore/internal/httpio"
)

// A resolver retrieves keys with the AWS SDK. It reads the environment and the profile on every
// retrieval, so edits take effect without a restart. It is not safe for concurrent use.
type resolver struct {
	cfg         Config
	hadInstance bool // instance metadata has supplied keys before
	hadOther    bool // the environment or a profile has
}

// retrieve returns new keys. The error is [objstore.ErrCredentials] and [objstore.ErrNoVerdict] unless
// it is transient.
func (r *resolver) retrieve(ctx context.Context) (aws.Credentials, error) {
	keys, err := r.askProvider(ctx)
	if errors.Is(err, objstore.ErrCredentials) {
		err = objstore.NoVerdict(err)
	}
	return keys, err
}

func (r *resolver) askProvider(ctx context.Context) (aws.Credentials, error) {
	provider, err := r.provider(ctx)
	if err != nil {
		return aws.Credentials{}, fmt.Errorf("%w: %s", objstore.ErrCredentials, oneLine(err))
	}
	instance := aws.IsCredentialsProvider(provider, (*ec2rolecreds.Provider)(nil))
	machine := instance || aws.IsCredentialsProvider(provider, (*endpointcreds.Provider)(nil))
	if machine && r.hadOther {
		return aws.Credentials{}, fmt.Errorf("%w: the profile no longer has credentials", objstore.ErrCredentials)
	}
	keys, err := provider.Retrieve(ctx)
	switch {
	case err == nil && !keys.HasKeys():
		return keys, fmt.Errorf("%w: the credential source returned empty keys", objstore.ErrCredentials)
	case err == nil:
		r.hadInstance, r.hadOther = instance, !machine
		return keys, nil
	case instance && !r.hadInstance && !isOverloaded(err):
		// Instance metadata ends the chain, and most machines do not have it.
		return keys, fmt.Errorf("%w: none found in the environment, profiles, container or instance metadata: "+
			"set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or use --profile or --anonymous", objstore.ErrCredentials)
	case ctx.Err() != nil:
		return keys, fmt.Errorf("%w within %v", credcache.ErrPending, credcache.RetrieveTimeout)
	case isOverloaded(err), errors.Is(err, context.DeadlineExceeded), errors.Is(err, io.ErrUnexpectedEOF),
		errors.As(err, new(*url.Error)) && !objstore.IsPermanent(httpio.ClassifyError(err)):
		return keys, fmt.Errorf("credential source unavailable: %s", oneLine(err))
	case aws.IsCredentialsProvider(provider, (*ssocreds.Provider)(nil)):
		return keys, fmt.Errorf("%w: no valid SSO session (run `aws sso login`): %s", objstore.ErrCredentials,
			oneLine(err))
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
	return errors.As(err, new(*ststypes.IDPCommunicationErrorException)) || // sent with status 400
		status == http.StatusTooManyRequests || status == http.StatusRequestTimeout || status >= 500 ||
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
	return r.chain(ctx, client)
}

// chain returns the SDK's default provider, corrected where it differs from the AWS CLI.
func (r *resolver) chain(ctx context.Context, client aws.HTTPClient) (aws.CredentialsProvider, error) {
	c := r.cfg.Credentials
	location := locateProfile(r.cfg.Credentials)
	env, envErr := config.NewEnvConfig()
	profile, err := location.load()
	err = cmp.Or(envErr, err)
	if err != nil {
		return nil, err
	}
	switch {
	case c.Source == SourceFile: // an explicit profile takes precedence over the environment
	case env.Credentials.HasKeys():
		env.Credentials.SessionToken = cmp.Or(env.Credentials.SessionToken, os.Getenv("AWS_SECURITY_TOKEN"))
		return credentials.StaticCredentialsProvider{Value: env.Credentials}, nil
	case os.Getenv("AWS_ACCESS_KEY_ID") != "":
		return nil, errors.New("AWS_ACCESS_KEY_ID is set without AWS_SECRET_ACCESS_KEY")
	}
	source := &profile
	for source.Source != nil {
		source = source.Source
	}
	raw, err := location.rawSettings(cmp.Or(source.Profile, "default"))
	if err != nil {
		return nil, err
	}
	if c.Source == SourceFile || profile.RoleARN != "" ||
		(env.WebIdentityTokenFilePath == "" && namesCredentials(raw)) {
		if err := requireCredentials(c, location, profile); err != nil {
			return nil, err
		}
	}
	replaceProcess := func(p aws.CredentialsProvider) aws.CredentialsProvider {
		if aws.IsCredentialsProvider(p, (*processcreds.Provider)(nil)) {
			return processProvider(raw["credential_process"])
		}
		return p
	}
	files, err := location.openForSDK()
	if err != nil {
		return nil, err
	}
	defer files.close()
	cfg, err := config.LoadDefaultConfig(ctx, func(o *config.LoadOptions) error {
		o.SharedCredentialsFiles = files.credentials
		o.SharedConfigFiles = files.config
		// A profile that assumes a role takes precedence over AWS_WEB_IDENTITY_TOKEN_FILE.
		if c.Source == SourceFile || profile.Source != nil || profile.CredentialSource != "" {
			o.SharedConfigProfile = profile.Profile
		}
		o.Region = r.cfg.Region
		o.DefaultRegion = defaultRegion
		o.HTTPClient, o.Logger = client, logging.Nop{}
		o.Retryer = func() aws.Retryer { return aws.NopRetryer{} } // objstore.Retry does that
		o.CredentialsCacheOptions = func(o *aws.CredentialsCacheOptions) { o.ExpiryWindow = 0 }
		return nil
	}, withSTSOptions(func(o *sts.Options) {
		o.Credentials = replaceProcess(o.Credentials)
		// The SDK creates these clients before it applies AWS_ENDPOINT_URL and endpoint_url.
		if endpoint := serviceEndpoint("STS", env, profile); endpoint != "" {
			o.BaseEndpoint = &endpoint
		}
	}))
	return replaceProcess(cfg.Credentials), err
}

// withSTSOptions applies change to the STS clients of the SDK's credential providers.
func withSTSOptions(change func(*sts.Options)) config.LoadOptionsFunc {
	return func(o *config.LoadOptions) error {
		o.AssumeRoleCredentialOptions = func(o *stscreds.AssumeRoleOptions) {
			if client, ok := o.Client.(*sts.Client); ok {
				o.Client = sts.New(client.Options(), change)
			}
		}
		o.WebIdentityRoleCredentialOptions = func(o *stscreds.WebIdentityRoleOptions) {
			if client, ok := o.Client.(*sts.Client); ok {
				o.Client = sts.New(client.Options(), change)
			}
		}
		return nil
	}
}

// namesCredentials reports whether a profile has a setting that selects credentials. The SDK ignores
// those with empty values, which a template leaves behind if a variable is not set.
func namesCredentials(settings map[string]string) bool {
	return slices.ContainsFunc([]string{"aws_access_key_id", "role_arn", "credential_process",
		"web_identity_token_file", "sso_account_id", "sso_role_name"}, func(key string) bool {
		_, ok := settings[key]
		return ok
	})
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
		return fmt.Errorf("profile %q has no credentials in %s", cmp.Or(location.name, "default"), location.files())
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
		t.TLSClientConfig = base.TLSClientConfig
		t.DisableKeepAlives = true
		if r.cfg.Dialer != nil {
			t.DialContext = r.cfg.Dialer.DialContext
		}
		t.Proxy = base.CredentialProxy
	}), nil
}
