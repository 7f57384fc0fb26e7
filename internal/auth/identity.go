package auth

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/shardwell/shardwell/objstore/chunk"
	"github.com/shardwell/shardwell/objstore/s3"
)

// identify returns the identity of the credentials in c. token is their web identity token, if any.
//
// An identity is a hash that includes the secret key, so an access key ID is not enough to obtain it. It also includes
// the connection options, so one tenant's options never apply to another's requests. All tokens of one service account
// and role map to the same identity.
func (a *Authorizer) identify(c s3.Config, token string) chunk.Identity {
	creds := c.Credentials
	options := fmt.Sprintf("%q %t", []string{c.Region, c.Addressing, c.CAFile}, c.RequesterPays)
	if c.Proxy != a.node.Proxy { // nodes may each have their own proxy
		options += " " + c.Proxy
	}
	switch issuer, subject, ok := parseClaims(token); {
	case ok:
		return a.digest("web", options, creds.STSEndpoint, creds.RoleARN, issuer, subject)
	case token != "":
		return a.digest("token", options, creds.STSEndpoint, creds.RoleARN, token)
	case creds.Source != s3.SourceAnonymous:
		return a.digest("keys", options, creds.AccessKey, creds.SecretKey, creds.SessionToken)
	case !c.SameConnection(S3Config(a.node)):
		return a.digest(string(chunk.Anonymous), options)
	}
	return chunk.Anonymous
}

// digest returns kind followed by a keyed hash of the fields.
func (a *Authorizer) digest(kind string, fields ...string) chunk.Identity {
	mac := hmac.New(sha256.New, *a.secret.Load())
	mac.Write(fmt.Appendf(nil, "shardwell identity %q %q", kind, fields))
	return chunk.Identity(kind + "-" + hex.EncodeToString(mac.Sum(nil)[:16]))
}

// parseClaims returns the issuer and subject of a JWT without verifying it. It rejects a token
// that repeats either claim or spells it in another case, because STS might use the other value.
func parseClaims(token string) (issuer, subject string, ok bool) {
	parts := strings.Split(token, ".")
	if len(parts) != 3 {
		return "", "", false
	}
	body, err := base64.RawURLEncoding.DecodeString(parts[1])
	if err != nil || !json.Valid(body) {
		return "", "", false
	}
	d := json.NewDecoder(bytes.NewReader(body))
	if open, err := d.Token(); err != nil || open != json.Delim('{') {
		return "", "", false
	}
	seen := make(map[string]bool)
	for d.More() {
		name, _ := d.Token() // body is valid JSON
		var value json.RawMessage
		if err := d.Decode(&value); err != nil {
			return "", "", false
		}
		claim, _ := name.(string)
		into := map[string]*string{"iss": &issuer, "sub": &subject}[strings.ToLower(claim)]
		if into == nil {
			continue
		}
		if claim != strings.ToLower(claim) || seen[claim] || json.Unmarshal(value, into) != nil {
			return "", "", false
		}
		seen[claim] = true
	}
	return issuer, subject, issuer != "" && subject != ""
}
