package s3

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
	"github.com/minio/minio-go/v7/pkg/s3utils"
	"gopkg.in/ini.v1"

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
		name: cmp.Or(c.Profile, os.Getenv("AWS_PROFILE"), os.Getenv("AWS_DEFAULT_PROFILE")),
		credentialsFile: cmp.Or(c.File, os.Getenv("AWS_SHARED_CREDENTIALS_FILE"),
			config.DefaultSharedCredentialsFilename()),
		configFile: cmp.Or(os.Getenv("AWS_CONFIG_FILE"), config.DefaultSharedConfigFilename()),
	}
	if c.File != "" && c.Profile == "" {
		// Do not merge the machine's own profile into the named file.
		p.configFile = c.File
	}
	p.credentialsFile = expandHome(p.credentialsFile)
	p.configFile = expandHome(p.configFile)
	return p
}

// files names the files of p in a message.
func (p profileLocation) files() string {
	return strings.Join(slices.Compact([]string{p.credentialsFile, p.configFile}), " or ")
}

// expandHome expands a leading "~/", which systemd units and Pod specs leave in variables.
func expandHome(name string) string {
	if home, err := os.UserHomeDir(); err == nil && strings.HasPrefix(name, "~/") {
		return home + name[1:]
	}
	return name
}

// rawSettings returns a profile's settings as written, with nested ones named like
// "s3.addressing_style". The SDK omits those, removes quotes and ignores malformed sections.
func (p profileLocation) rawSettings(name string) (map[string]string, error) {
	settings := make(map[string]string)
	for _, path := range []string{p.configFile, p.credentialsFile} {
		text, _ := os.ReadFile(path) // either file may be missing
		if cause := unsupportedFormat(text); cause != "" {
			return nil, fmt.Errorf("%s %s: save it as plain UTF-8", path, cause)
		}
		file, err := ini.LoadSources(ini.LoadOptions{
			InsensitiveKeys: true, AllowNestedValues: true, PreserveSurroundedQuote: true,
			IgnoreInlineComment: true, IgnoreContinuation: true, SkipUnrecognizableLines: true,
		}, append(withLineFeeds(text), '\n'))
		if err != nil {
			return nil, fmt.Errorf("%s is not a valid INI file", path) // err could quote a secret
		}
		for _, section := range file.Sections() {
			title, prefixed := strings.CutPrefix(strings.Join(strings.Fields(section.Name()), " "), "profile ")
			// The config file has [profile NAME], and the credentials file [NAME]. Both can have [default].
			strayPrefix := prefixed && path != p.configFile
			lacksPrefix := !prefixed && path != p.credentialsFile && name != "default"
			if title != name || strayPrefix || lacksPrefix {
				continue
			}
			for _, key := range section.Keys() {
				settings[key.Name()] = key.Value()
				for _, line := range key.NestedValues() {
					nested, value, _ := strings.Cut(line, "=")
					settings[key.Name()+"."+strings.TrimSpace(nested)] = strings.TrimSpace(value)
				}
			}
		}
	}
	return settings, nil
}

// unsupportedFormat says why the SDK would skip settings in a file without an error, or returns "".
func unsupportedFormat(text []byte) string {
	switch {
	case bytes.IndexByte(text, 0) >= 0:
		return "is in UTF-16"
	case bytes.HasPrefix(text, []byte("\ufeff[")):
		return "starts with a byte order mark"
	}
	return ""
}

// load reads the profile. A missing profile is an error only if it was selected by name.
func (p profileLocation) load() (config.SharedConfig, error) {
	files, err := p.openForSDK()
	if err != nil {
		return config.SharedConfig{}, err
	}
	defer files.close()
	profile, err := config.LoadSharedConfigProfile(context.Background(), cmp.Or(p.name, "default"),
		func(o *config.LoadSharedConfigOptions) {
			o.CredentialsFiles = files.credentials
			o.ConfigFiles = files.config
		})
	var missing config.SharedConfigProfileNotExistError
	if !errors.As(err, &missing) {
		return profile, err
	}
	if p.name == "" && missing.Profile == "default" {
		return profile, nil
	}
	return profile, fmt.Errorf("profile %q not found in %s", missing.Profile, p.files())
}

// serviceEndpoint returns the configured endpoint of an AWS service, or "".
func serviceEndpoint(service string, env config.EnvConfig, profile config.SharedConfig) string {
	if aws.ToBool(cmp.Or(env.IgnoreConfiguredEndpoints, profile.IgnoreConfiguredEndpoints)) {
		return ""
	}
	fromEnv, _, _ := env.GetServiceBaseEndpoint(context.Background(), service) // never fails
	return cmp.Or(fromEnv, env.BaseEndpoint, profileEndpoint(service, profile))
}

func profileEndpoint(service string, profile config.SharedConfig) string {
	endpoint, _, _ := profile.GetServiceBaseEndpoint(context.Background(), service) // never fails
	return cmp.Or(endpoint, profile.BaseEndpoint)
}

// loadSettings returns the profile that c selects, both as the SDK parses it and as written.
func loadSettings(c Credentials) (config.SharedConfig, map[string]string, error) {
	location := locateProfile(c)
	raw, rawErr := location.rawSettings(cmp.Or(location.name, "default"))
	profile, err := location.load()
	err = cmp.Or(rawErr, err)
	if err != nil {
		return profile, nil, fmt.Errorf("%w: %w", objstore.ErrCredentials, err)
	}
	return profile, raw, nil
}

// ProfileSettings returns the Endpoint, Region, CAFile and Addressing in the profile that c
// selects. Errors are [objstore.ErrCredentials].
func ProfileSettings(c Credentials) (Config, error) {
	profile, raw, err := loadSettings(c)
	settings := Config{Region: profile.Region, CAFile: profile.CustomCABundle, Addressing: raw["s3.addressing_style"]}
	if !aws.ToBool(profile.IgnoreConfiguredEndpoints) {
		settings.Endpoint = profileEndpoint("S3", profile)
	}
	settings.Endpoint = cmp.Or(settings.Endpoint, variantEndpoint(profile.Region, config.EnvConfig{}, profile))
	return settings, err
}

// variantEndpoint returns the FIPS or dual-stack endpoint of a region, or "" if neither is enabled.
func variantEndpoint(region string, env config.EnvConfig, profile config.SharedConfig) string {
	variant := ""
	if cmp.Or(env.UseFIPSEndpoint, profile.UseFIPSEndpoint) == aws.FIPSEndpointStateEnabled {
		variant = "-fips"
	}
	if cmp.Or(env.UseDualStackEndpoint, profile.UseDualStackEndpoint) == aws.DualStackEndpointStateEnabled {
		variant += ".dualstack"
	}
	if variant == "" {
		return ""
	}
	return "https://s3" + variant + strings.TrimPrefix(awsHost(cmp.Or(region, defaultRegion)), "s3")
}

// WithAWSSettings fills in the Endpoint, Region, CAFile and Addressing of cfg where they are unset. Like the AWS CLI,
// it looks in the environment first and then in the profile. The error matches [objstore.ErrInvalid] for a malformed
// environment or endpoint, and [objstore.ErrCredentials] for an unreadable profile.
func (cfg Config) WithAWSSettings() (Config, error) {
	env, err := config.NewEnvConfig()
	if err != nil {
		return cfg, invalid("AWS environment: %w", err)
	}
	profile, raw, err := loadSettings(cfg.Credentials)
	if err != nil {
		return cfg, err
	}
	region := cmp.Or(cfg.Region, env.Region, profile.Region)
	cfg.Endpoint = cmp.Or(cfg.Endpoint, serviceEndpoint("S3", env, profile), variantEndpoint(region, env, profile))
	cfg.CAFile = cmp.Or(cfg.CAFile, env.CustomCABundle, profile.CustomCABundle)
	if cfg.Addressing == "" || cfg.Addressing == AddressAuto {
		cfg.Addressing = cmp.Or(raw["s3.addressing_style"], cfg.Addressing)
	}
	if cfg.Endpoint != "" {
		base, err := parseEndpoint(cfg.Endpoint)
		if err != nil {
			return cfg, fmt.Errorf("AWS_ENDPOINT_URL or endpoint_url: %w", err)
		}
		if s3utils.GetRegionFromURL(*base) != "" {
			return cfg, nil // the region in the host name takes precedence
		}
	}
	cfg.Region = region
	return cfg, nil
}
