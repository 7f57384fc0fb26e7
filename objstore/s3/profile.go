package s3

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/minio/minio-go/v7/pkg/s3utils"

	"github.com/shardwell/shardwell/objstore"
)

// A profileLocation names an AWS profile and the files that define it.
type profileLocation struct {
	name            string // "" if none was selected
	credentialsFile string
	configFile      string
}

func locateProfile(c Credentials) profileLocation {
	p := profileLocation{
		name:            cmp.Or(c.Profile, os.Getenv("AWS_PROFILE"), os.Getenv("AWS_DEFAULT_PROFILE")),
		credentialsFile: cmp.Or(c.File, os.Getenv("AWS_SHARED_CREDENTIALS_FILE"), config.DefaultSharedCredentialsFilename()),
		configFile:      cmp.Or(os.Getenv("AWS_CONFIG_FILE"), config.DefaultSharedConfigFilename()),
	}
	if c.File != "" && c.Profile == "" {
		// Do not merge the machine's own profile into the named file.
		p.configFile = c.File
	}
	return p
}

// load reads the profile. A missing profile is an error only if it was selected by name.
func (p profileLocation) load() (config.SharedConfig, error) {
	profile, err := config.LoadSharedConfigProfile(context.Background(), cmp.Or(p.name, "default"),
		func(o *config.LoadSharedConfigOptions) {
			o.CredentialsFiles, o.ConfigFiles = []string{p.credentialsFile}, []string{p.configFile}
		})
	var missing config.SharedConfigProfileNotExistError
	if !errors.As(err, &missing) {
		return profile, err
	}
	if p.name == "" && missing.Profile == "default" {
		return profile, nil
	}
	return profile, fmt.Errorf("profile %q not found in %s or %s", missing.Profile, p.credentialsFile, p.configFile)
}

// ProfileSettings returns the Endpoint, Region and CAFile in the profile that c selects. Errors are
// [objstore.ErrCredentials].
func ProfileSettings(c Credentials) (Config, error) {
	profile, err := locateProfile(c).load()
	if err != nil {
		return Config{}, fmt.Errorf("%w: %w", objstore.ErrCredentials, err)
	}
	settings := Config{Region: profile.Region, CAFile: profile.CustomCABundle}
	if ignore := profile.IgnoreConfiguredEndpoints; ignore == nil || !*ignore {
		service, _, _ := profile.GetServiceBaseEndpoint(context.Background(), "S3") // never fails
		settings.Endpoint = cmp.Or(service, profile.BaseEndpoint)
	}
	return settings, nil
}

// WithAWSSettings returns cfg with an empty Endpoint, Region or CAFile filled in as the AWS CLI
// would: from the environment first, then from the profile.
func (cfg Config) WithAWSSettings() (Config, error) {
	env, err := config.NewEnvConfig()
	if err != nil {
		return cfg, invalid("AWS environment: %w", err)
	}
	profile, err := ProfileSettings(cfg.Credentials)
	if err != nil {
		return cfg, err
	}
	if ignore := env.IgnoreConfiguredEndpoints; ignore == nil || !*ignore {
		service, _, _ := env.GetServiceBaseEndpoint(context.Background(), "S3") // never fails
		cfg.Endpoint = cmp.Or(cfg.Endpoint, service, env.BaseEndpoint, profile.Endpoint)
	}
	cfg.CAFile = cmp.Or(cfg.CAFile, env.CustomCABundle, profile.CAFile)
	if cfg.Endpoint != "" {
		base, err := parseEndpoint(cfg.Endpoint)
		if err != nil {
			return cfg, fmt.Errorf("AWS_ENDPOINT_URL or endpoint_url: %w", err)
		}
		if s3utils.GetRegionFromURL(*base) != "" {
			return cfg, nil // the region in the host name takes precedence
		}
	}
	cfg.Region = cmp.Or(cfg.Region, env.Region, profile.Region)
	return cfg, nil
}
