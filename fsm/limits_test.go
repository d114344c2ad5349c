package fsm_test

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// Never change these numbers: nodes on different versions would apply the same entry differently. A
// new limit needs a new entry version, and older entry versions must keep the old limit.
func TestLimitsOfEntryVersionsArePermanent(t *testing.T) {
	text := func(n int) string { return strings.Repeat("x", n) }
	limits := []struct {
		name           string
		inside, beyond int
		set            func(r *lease.AcquireRequest, n int)
	}{
		{"key", 512, 513, func(r *lease.AcquireRequest, n int) { r.Key = text(n) }},
		{"owner", 256, 257, func(r *lease.AcquireRequest, n int) { r.Owner = text(n) }},
		{"request id", 64, 65, func(r *lease.AcquireRequest, n int) { r.RequestID = text(n) }},
		{"shortest ttl", 100, 99, func(r *lease.AcquireRequest, n int) { r.TTL = time.Duration(n) * time.Millisecond }},
		{"longest ttl", 86_400_000, 86_400_001, func(r *lease.AcquireRequest, n int) {
			r.TTL = time.Duration(n) * time.Millisecond
		}},
		{"attribute bytes", 4096, 4097, func(r *lease.AcquireRequest, n int) { r.Attributes["a"] = text(n - 1) }},
		{"attributes", 32, 33, func(r *lease.AcquireRequest, n int) {
			for i := range n {
				r.Attributes[strconv.Itoa(i)] = "x"
			}
		}},
	}
	for version := uint64(fsm.MinEntryVersion); version <= fsm.EntryVersion; version++ {
		m := openMachine(t, fsm.Settings{EntryVersion: version})
		for _, limit := range limits {
			apply := func(n int) error {
				r := lease.AcquireRequest{
					Key:        limit.name,
					Owner:      "o",
					TTL:        time.Second,
					Attributes: map[string]string{},
				}
				limit.set(&r, n)
				return m.do(protocol.MutationOf(r))[0].Err
			}
			beyond := apply(limit.beyond)
			inside := apply(limit.inside)
			if lease.CodeOf(beyond) != lease.CodeInvalid || inside != nil {
				t.Errorf("version %d, %s: apply(%d) = %v, apply(%d) = %v; want nil and INVALID",
					version, limit.name, limit.inside, inside, limit.beyond, beyond)
			}
		}
	}
}
