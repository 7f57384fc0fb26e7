package budget

import "context"

// reservationDivisor limits a reservation to this fraction of the memory limit. A tenant could get a
// little more only on an idle node, so waiting for that would be futile.
const reservationDivisor = 3

// A Reservation holds memory for one operation, such as loading an index.
type Reservation struct {
	group   *Group
	account *Account
}

// Reserve waits until n bytes of memory are available to the named tenant, and reserves them. The caller must close the
// result. Reserve returns [ErrExhausted] if n exceeds [Budget.MaxReservation], and ctx.Err() if ctx is done first.
//
// To make room for a tenant's first reservation, the tenant's accounts are asked to shrink. Further concurrent
// reservations count as optional work, and get only spare memory; see [Group.Deferrable].
func (b *Budget) Reserve(ctx context.Context, tenant string, n int64) (*Reservation, error) {
	if b == nil {
		return nil, nil
	}
	if n > b.MaxReservation() {
		return nil, ErrExhausted
	}
	g := b.Open(tenant)
	r := &Reservation{group: g, account: g.Account(Memory)}
	err := r.account.await(ctx, func() (bool, error) {
		r.account.kind = firm
		if g.tenant.reservations > 0 {
			r.account.kind = deferrable
		}
		ok := r.account.resize(n, 0)
		if ok {
			g.tenant.reservations++
		}
		return ok, nil
	})
	if err != nil {
		g.Close()
		return nil, err
	}
	return r, nil
}

// MaxReservation returns the size of the largest possible reservation, in bytes.
func (b *Budget) MaxReservation() int64 {
	_, limit := b.Usage(Memory)
	return limit / reservationDivisor
}

// Resize changes the reservation to n bytes if that fits, and reports whether it did.
func (r *Reservation) Resize(n int64) bool { return r == nil || r.account.Set(n) }

// Close releases the memory. It must be called once.
func (r *Reservation) Close() {
	if r == nil {
		return
	}
	b := r.group.budget
	b.mu.Lock()
	r.group.tenant.reservations--
	b.mu.Unlock()
	r.group.Close()
}
