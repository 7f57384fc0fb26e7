package objstoretest

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/shardwell/shardwell/objstore"
)

// A User is an account of a [Guard].
type User struct {
	Secret string
	Token  string // required session token, if any
	// Allow authorizes a request for a key or list prefix. Nil allows everything.
	Allow func(op objstore.Op, name string) bool
}

// A Request records one request to a [Guard].
type Request struct {
	Op        objstore.Op
	Name      string // key or list prefix
	User      string // access key; "" if anonymous
	Presigned bool
	Status    int
	Range     string // Range header
	Hedge     bool   // it repeats a late request
}

// A Guard adds authentication and authorization to an S3 server. It verifies Signature Version 4 in
// headers and presigned URLs. It is safe for concurrent use.
type Guard struct {
	bucket string
	next   http.Handler

	mu       sync.Mutex
	users    map[string]User
	requests []Request
	skew     time.Duration // added to the clock
}

// NewGuard returns a guard without users for one path-style bucket served by next.
func NewGuard(bucket string, next http.Handler) *Guard {
	return &Guard{bucket: bucket, next: next, users: make(map[string]User)}
}

// SetUser adds or replaces the user with an access key. The key "" is the anonymous user.
func (g *Guard) SetUser(key string, u User) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.users[key] = u
}

// RemoveUser revokes an access key.
func (g *Guard) RemoveUser(key string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.users, key)
}

// SetClockSkew sets the guard's clock ahead by d.
func (g *Guard) SetClockSkew(d time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.skew = d
}

// Requests returns the requests received since the previous call.
func (g *Guard) Requests() []Request {
	g.mu.Lock()
	defer g.mu.Unlock()
	all := g.requests
	g.requests = nil
	return all
}

func (g *Guard) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	op, name := g.classify(r)
	g.mu.Lock()
	now := time.Now().Add(g.skew)
	user, presigned, code := g.check(r, now)
	if u, known := g.users[user]; code == "" && (!known || (u.Allow != nil && !u.Allow(op, name))) {
		code = "AccessDenied"
	}
	status := http.StatusOK
	if code != "" {
		status = http.StatusForbidden
	}
	g.requests = append(g.requests, Request{
		Op: op, Name: name, User: user, Presigned: presigned, Status: status, Range: r.Header.Get("Range"),
		Hedge: strings.HasSuffix(r.UserAgent(), "(hedge)"),
	})
	g.mu.Unlock()
	w.Header().Set("Date", now.UTC().Format(http.TimeFormat))
	if code == "" {
		g.next.ServeHTTP(w, r)
		return
	}
	code, message, _ := strings.Cut(code, ": ")
	w.Header().Set("Content-Type", "application/xml")
	w.WriteHeader(status)
	_, _ = fmt.Fprintf(w, "<Error><Code>%s</Code><Message>%s</Message></Error>", code, message)
}

// classify returns the operation and the key or prefix of r.
func (g *Guard) classify(r *http.Request) (objstore.Op, string) {
	key := strings.TrimPrefix(strings.TrimPrefix(r.URL.Path, "/"+g.bucket), "/")
	switch {
	case key == "":
		return objstore.OpList, r.URL.Query().Get("prefix")
	case r.Method == http.MethodHead:
		return objstore.OpHead, key
	}
	return objstore.OpGet, key
}

// check returns the signer of r, and an S3 error code if it is not authentic. The caller holds
// g.mu.
func (g *Guard) check(r *http.Request, now time.Time) (user string, presigned bool, code string) {
	q := r.URL.Query()
	if q.Has("X-Amz-Signature") {
		user, code = g.verify(r, now, signature{
			credential: q.Get("X-Amz-Credential"),
			headers:    q.Get("X-Amz-SignedHeaders"),
			sum:        q.Get("X-Amz-Signature"),
			date:       q.Get("X-Amz-Date"),
			token:      q.Get("X-Amz-Security-Token"),
			expires:    q.Get("X-Amz-Expires"),
			payload:    "UNSIGNED-PAYLOAD",
		})
		return user, true, code
	}
	rest, signed := strings.CutPrefix(r.Header.Get("Authorization"), "AWS4-HMAC-SHA256 ")
	if !signed {
		return "", false, ""
	}
	s := signature{
		date:    r.Header.Get("X-Amz-Date"),
		token:   r.Header.Get("X-Amz-Security-Token"),
		payload: r.Header.Get("X-Amz-Content-Sha256"),
	}
	for part := range strings.SplitSeq(rest, ",") {
		switch name, value, _ := strings.Cut(strings.TrimSpace(part), "="); name {
		case "Credential":
			s.credential = value
		case "SignedHeaders":
			s.headers = value
		case "Signature":
			s.sum = value
		}
	}
	user, code = g.verify(r, now, s)
	return user, false, code
}

// A signature holds the signing parameters of a request.
type signature struct {
	credential, headers, sum, date, token, payload string
	expires                                        string // presigned URLs only
}

const (
	dateLayout = "20060102T150405Z"
	maxSkew    = 15 * time.Minute
)

// verify checks a signature and its date. The caller holds g.mu.
func (g *Guard) verify(r *http.Request, now time.Time, s signature) (user, code string) {
	scope := strings.Split(s.credential, "/")
	if len(scope) != 5 {
		return "", "AuthorizationHeaderMalformed"
	}
	u, known := g.users[scope[0]]
	at, err := time.Parse(dateLayout, s.date)
	switch {
	case !known:
		return scope[0], "InvalidAccessKeyId"
	case s.token != u.Token:
		return scope[0], "InvalidToken"
	case err != nil:
		return scope[0], "AccessDenied: no date"
	case s.sum != u.sign(r, s, scope):
		return scope[0], "SignatureDoesNotMatch"
	case at.After(now.Add(maxSkew)), s.expires == "" && now.After(at.Add(maxSkew)):
		return scope[0], "RequestTimeTooSkewed"
	}
	if s.expires != "" {
		if ttl, err := time.ParseDuration(s.expires + "s"); err != nil || now.After(at.Add(ttl)) {
			return scope[0], "AccessDenied: Request has expired"
		}
	}
	return scope[0], ""
}

// sign computes the expected signature.
func (u User) sign(r *http.Request, s signature, scope []string) string {
	var query []string
	for name, values := range r.URL.Query() {
		for _, v := range values {
			if name != "X-Amz-Signature" {
				query = append(query, escape(name)+"="+escape(v))
			}
		}
	}
	slices.Sort(query)
	var canonical strings.Builder
	canonical.WriteString(r.Method + "\n" + r.URL.EscapedPath() + "\n" + strings.Join(query, "&") + "\n")
	for h := range strings.SplitSeq(s.headers, ";") {
		v := r.Header.Get(h)
		if h == "host" {
			v = r.Host
		}
		canonical.WriteString(h + ":" + strings.TrimSpace(v) + "\n")
	}
	canonical.WriteString("\n" + s.headers + "\n" + s.payload)
	sum := sha256.Sum256([]byte(canonical.String()))
	text := "AWS4-HMAC-SHA256\n" + s.date + "\n" + strings.Join(scope[1:], "/") + "\n" + hex.EncodeToString(sum[:])
	key := []byte("AWS4" + u.Secret)
	for _, part := range append(slices.Clone(scope[1:]), text) {
		mac := hmac.New(sha256.New, key)
		mac.Write([]byte(part))
		key = mac.Sum(nil)
	}
	return hex.EncodeToString(key)
}

func escape(s string) string { return strings.ReplaceAll(url.QueryEscape(s), "+", "%20") }
