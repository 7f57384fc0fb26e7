package mount

import (
	"context"
	"errors"
	"fmt"

	"github.com/shardwell/shardwell/internal/auth"
)

// Renew implements [control.Node.Renew].
func (mgr *Manager) Renew(ctx context.Context, dir string, previous, next auth.Credentials) error {
	if err := await(ctx, mgr.ready); err != nil {
		return err
	}
	m, err := mgr.Lookup(dir)
	if err != nil {
		return mgr.errCannotRenew(err)
	}
	return mgr.renewCredentials(ctx, m, previous, next)
}

// errCannotRenew returns the result of a renewal whose mount was not found.
func (mgr *Manager) errCannotRenew(notFound error) error {
	if mgr.Resuming() > 0 {
		return notFound // the mount may still be resuming
	}
	return fmt.Errorf("%w: %w", ErrSuperseded, notFound)
}

func (mgr *Manager) renewCredentials(ctx context.Context, m *Mount, previous, next auth.Credentials) error {
	if !previous.Given() || !next.Given() {
		return errors.New("a renewal needs the previous and the next credentials")
	}
	m.renewMu.Lock()
	defer m.renewMu.Unlock()
	req := m.request()
	if req.Credentials != previous && req.Credentials != next {
		return ErrSuperseded
	}
	bucket, _ := m.credentialed()
	p, err := mgr.cfg.Auth.Authenticate(ctx, m.Options, next, bucket)
	if err != nil {
		return err
	}
	defer p.Close()
	req.Credentials = next
	mgr.adopt(m, p, req)
	return nil
}

// adopt switches m to p, the principal of req. The caller holds m.renewMu.
func (mgr *Manager) adopt(m *Mount, p *auth.Principal, req Request) {
	_, current := m.credentialed()
	current.Adopt(p)
	m.sealer.setCredentials(req.Credentials)
	if err := mgr.saveRecord(m, req); err != nil {
		mgr.log.Warn("cannot save new credentials; a restart will use the previous ones", "dir", m.Dir, "error", err)
	}
}

// request returns the request that created m, with the current credentials.
func (m *Mount) request() Request {
	m.sealer.mu.Lock()
	defer m.sealer.mu.Unlock()
	return m.sealer.request
}
