package namespace

import "time"

// A Mode selects when metadata is revalidated.
type Mode int

// Consistency modes.
const (
	ModeTTL       Mode = iota // after Consistency.TTL
	ModeOpen                  // on every lookup and open
	ModeImmutable             // never, except that missing names expire after Consistency.TTL
	ModeAuto                  // like ModeTTL, but also for a new job and after a change; see expiry.go
)

// Consistency bounds the age of the metadata that a mount serves.
type Consistency struct {
	Mode Mode
	TTL  time.Duration // 0 means DefaultTTL
}

const (
	// DefaultTTL is the default of Consistency.TTL.
	DefaultTTL = 60 * time.Second
	// Forever is the TTL of results that cannot change.
	Forever = 365 * 24 * time.Hour
	// openModeTTL is the maximum age of directories and listings in ModeOpen.
	openModeTTL = time.Second
)

// A policy holds the maximum age of each kind of metadata.
type policy struct {
	entry   time.Duration // directories and complete listings
	missing time.Duration // missing names
	page    time.Duration // pages of a new listing
	file    time.Duration // files

	serveStale bool // expired entries may be used during an outage
}

func (c Consistency) policy() policy {
	ttl := c.TTL
	if ttl == 0 {
		ttl = DefaultTTL
	}
	switch c.Mode {
	case ModeOpen:
		return policy{entry: openModeTTL, page: openModeTTL}
	case ModeImmutable:
		return policy{entry: Forever, missing: ttl, page: ttl, file: Forever, serveStale: true}
	}
	return policy{entry: ttl, missing: ttl, page: ttl, file: ttl, serveStale: true}
}

// MissingTTL returns how long the absence of a name is cached.
func (c Consistency) MissingTTL() time.Duration { return c.policy().missing }

// remaining returns the time until metadata verified at the given time expires.
// It is negative if the metadata has expired or may not be cached.
func remaining(verified time.Time, maxAge time.Duration) time.Duration {
	if verified.IsZero() || maxAge == 0 {
		return -1
	}
	return maxAge - time.Since(verified)
}
