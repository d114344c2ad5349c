package group

import (
	"errors"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// reconnectTime is how much later than this member another may reach the store after an outage.
const reconnectTime = 3 * time.Second

var errNoResponse = errors.New("the cluster does not respond")

// Contact is the record of a member's attempts to keep its lease.
type Contact struct {
	// Expiries counts how often the lease has expired.
	Expiries int

	ttl         time.Duration
	tryingSince time.Time // zero after a success
	err         error     // of the latest attempt that has ended
	succeededAt time.Time
	storeTime   lease.Instant // at succeededAt

	// The latest outage that has ended.
	outageBegan lease.Instant
	outageEnded time.Time
}

func (c *Contact) begin(now time.Time) {
	if c.tryingSince.IsZero() {
		c.tryingSince = now
	}
}

func (c *Contact) succeed(now time.Time, storeTime lease.Instant) {
	if c.inOutage(now) {
		c.outageBegan = c.storeTime
		c.outageEnded = now
	}
	if !c.succeededAt.IsZero() && storeTime.Sub(c.storeTime) >= c.ttl {
		c.Expiries++
	}
	c.tryingSince = time.Time{}
	c.err = nil
	c.succeededAt = now
	c.storeTime = storeTime
}

// StoreTime estimates the store's clock. It is only for display.
func (c Contact) StoreTime(now time.Time) lease.Instant {
	return c.storeTime.Add(now.Sub(c.succeededAt))
}

// Rejection returns the error of the latest attempt, unless that was an outage.
func (c Contact) Rejection() error {
	if c.err == nil || isOutage(c.err) {
		return nil
	}
	return c.err
}

// inOutage reports whether the store has been unavailable for about as long as it takes to fence a lease.
func (c Contact) inOutage(now time.Time) bool {
	return c.Rejection() == nil && !c.succeededAt.IsZero() && now.Sub(c.succeededAt) >= c.ttl/10*7
}

// Err returns nil unless the latest attempt has failed, or is overdue.
func (c Contact) Err(now time.Time) error {
	if c.err == nil && !c.tryingSince.IsZero() && now.Sub(c.tryingSince) >= contactInterval {
		return errNoResponse
	}
	return c.err
}

// OwnerMayReturn reports whether an outage may have ended a lease at the store's time end, and is so recent that the
// owner may not have reconnected yet.
func (c Contact) OwnerMayReturn(now time.Time, end lease.Instant) bool {
	if c.inOutage(now) {
		return end > c.storeTime
	}
	return end > c.outageBegan && now.Sub(c.outageEnded) < reconnectTime
}
