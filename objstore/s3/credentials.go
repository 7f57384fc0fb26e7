package s3

import (
	"cmp"
	"log/slog"
	"sync/atomic"
)

// Values for [Credentials.Source].
const (
	SourceAuto        = "auto"         // the given keys if any, otherwise the AWS default chain
	SourceStatic      = "static"       // AccessKey, SecretKey and SessionToken
	SourceFile        = "file"         // File and Profile, with no fallback to the default chain
	SourceWebIdentity = "web-identity" // Token, RoleARN and STSEndpoint
	SourceAnonymous   = "anonymous"    // unsigned requests
)

// Credentials select how requests are signed. The zero value is the AWS default chain.
type Credentials struct {
	Source string // "" means [SourceAuto]

	AccessKey, SecretKey, SessionToken string

	File    string // "" means the AWS default
	Profile string // "" means AWS_PROFILE or "default"

	Token       *Token
	RoleARN     string
	STSEndpoint string // "" means AWS_ENDPOINT_URL_STS or AWS
}

// LogValue omits the secrets.
func (c Credentials) LogValue() slog.Value { return slog.StringValue(c.String()) }

// String omits the secrets.
func (c Credentials) String() string { return cmp.Or(c.Source, SourceAuto) + " credentials" }

func (c Credentials) validate() error {
	switch c.Source {
	case "", SourceAuto, SourceStatic, SourceFile, SourceWebIdentity, SourceAnonymous:
	default:
		return invalid("unknown credential source %q", c.Source)
	}
	switch {
	case (c.AccessKey == "") != (c.SecretKey == ""), c.Source == SourceStatic && c.AccessKey == "":
		return invalid("static credentials need an access key and a secret key")
	case c.Source == SourceWebIdentity && c.Token == nil:
		return invalid("web identity credentials need a token")
	}
	return nil
}

// A Token is a secret web identity token that can be replaced while it is in use.
type Token struct{ text atomic.Pointer[string] }

// NewToken returns a token with the given value.
func NewToken(text string) *Token {
	t := new(Token)
	t.text.Store(&text)
	return t
}

// Replace sets t to the value of other. It does nothing if either is nil.
func (t *Token) Replace(other *Token) {
	if t != nil && other != nil {
		t.text.Store(other.text.Load())
	}
}

// GetIdentityToken returns the current value for the AWS SDK.
func (t *Token) GetIdentityToken() ([]byte, error) { return []byte(*t.text.Load()), nil }
