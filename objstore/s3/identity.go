package s3

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"os"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/config"
)

// An IdentityKind tells where the keys of an [Identity] come from.
type IdentityKind int

// Kinds of identity.
const (
	IdentityMachine     IdentityKind = iota // nothing is configured, so instance metadata applies
	IdentityAnonymous                       // unsigned requests
	IdentityEnvironment                     // keys in environment variables
	IdentityKeyFile                         // keys in a profile
	IdentityProcess                         // a credential_process, possibly followed by roles
	IdentityService                         // STS, SSO or a container agent
)

// An Identity describes the credentials that a process is configured with.
type Identity struct {
	Kind IdentityKind
	// Profile is the name of the selected profile, or "" if no name was given.
	Profile string
	// Digest is equal in two processes that have the same keys, or the same settings for obtaining
	// keys. It reveals no secret.
	Digest string
}

// identityVariables select credentials other than keys.
var identityVariables = []string{
	"AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
	"AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
}

// Identify describes the credentials that c selects from this process's environment and files. It
// runs no program and sends no request. c must not hold keys or a token. The error matches
// [objstore.ErrInvalid] for a malformed environment, and [objstore.ErrCredentials] for an
// unreadable profile.
func Identify(c Credentials) (Identity, error) {
	if c.Source == SourceAnonymous {
		return Identity{Kind: IdentityAnonymous, Digest: digest("anonymous")}, nil
	}
	env, err := config.NewEnvConfig()
	if err != nil {
		return Identity{}, invalid("AWS environment: %w", err)
	}
	profile, raw, err := loadSettings(c)
	if err != nil {
		return Identity{}, err
	}
	location := locateProfile(c)
	id := Identity{Profile: location.name}
	useEnv := c.Source != SourceFile // an explicit profile takes precedence over the environment
	webIdentity := useEnv && env.WebIdentityTokenFilePath != ""
	agent := env.ContainerCredentialsEndpoint != "" || env.ContainerCredentialsRelativePath != ""
	namesProvider := webIdentity || agent || namesCredentials(raw) || profile.LoginSession != ""
	switch {
	case useEnv && os.Getenv("AWS_ACCESS_KEY_ID") != "", useEnv && env.Credentials.HasKeys():
		env.Credentials.SessionToken = cmp.Or(env.Credentials.SessionToken, os.Getenv("AWS_SECURITY_TOKEN"))
		id.Kind = IdentityEnvironment
		id.Digest = keyDigest(env.Credentials)
	case !webIdentity && profile.RoleARN == "" && profile.Credentials.HasKeys():
		id.Kind = IdentityKeyFile
		id.Digest = keyDigest(profile.Credentials)
	case useEnv && !namesProvider:
		id.Kind = IdentityMachine
		id.Digest = digest("machine")
	default:
		id.Kind, id.Digest, err = identifyProvider(location, env, profile)
	}
	return id, err
}

// identifyProvider describes credentials that a program or a service issues.
func identifyProvider(location profileLocation, env config.EnvConfig, profile config.SharedConfig) (
	IdentityKind, string, error) {
	kind := IdentityService
	parts := []any{serviceEndpoint("STS", env, profile), keyDigest(env.Credentials)}
	for _, name := range identityVariables {
		parts = append(parts, os.Getenv(name))
	}
	for p := &profile; p != nil; p = p.Source {
		raw, err := location.rawSettings(cmp.Or(p.Profile, "default"))
		if err != nil {
			return kind, "", err
		}
		parts = append(parts, raw)
		if p.CredentialProcess != "" {
			kind = IdentityProcess
		}
	}
	return kind, digest(parts...), nil
}

func keyDigest(keys aws.Credentials) string {
	return digest("keys", keys.AccessKeyID, keys.SecretAccessKey, keys.SessionToken)
}

// digest hashes strings and maps of strings.
func digest(parts ...any) string {
	return fmt.Sprintf("%x", sha256.Sum256(fmt.Appendf(nil, "%q", parts)))
}
