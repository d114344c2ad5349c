// Package group sets up the holder of a replica that shares keys with other replicas, for packages
// shards and ondemand.
package group

import (
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/logqueue"
	"github.com/leasenode/leasenode/lease"
)

const (
	// MaxRequests limits the concurrent requests of a replica that acquires or releases many keys.
	MaxRequests = 64
	// ReleaseTimeout limits the wait for a release after the work has stopped.
	ReleaseTimeout = 3 * time.Second
)

// Attribute is a reserved lease attribute, which a replica advertises to the others.
type Attribute struct{ Name, Value string }

// Configure returns a copy of c that advertises a, and its problems as joined [*lease.InvalidError]
// values.
func Configure(c holder.Config, a Attribute) (holder.Config, error) {
	var faults []error
	if _, taken := c.Attributes[a.Name]; taken {
		faults = append(faults, &lease.InvalidError{Field: "attributes", Problem: fmt.Sprintf("has %q", a.Name), Limit: "free of that reserved name"})
	}
	if c.Renewal == holder.Manual {
		faults = append(faults, &lease.InvalidError{Field: "renewal", Problem: "is manual", Limit: "automatic, because the replica manages its leases"})
	}
	attributes := map[string]string{a.Name: a.Value}
	maps.Copy(attributes, c.Attributes)
	c.Attributes = attributes
	return c, errors.Join(append(faults, c.Validate())...)
}

// NewHolder returns a holder, and a logger that never blocks. Closing the holder flushes the logger.
func NewHolder(store lease.Store, c holder.Config) (*holder.Holder, logqueue.Logger, error) {
	log := logqueue.New(c.Logger)
	c.Logger = log.Logger
	h, err := holder.New(store, c)
	return h, log, err
}
