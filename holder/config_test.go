package holder_test

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// withHarness runs a test with an in-memory store, into which w.faulty injects faults. Its clock, and each
// w.replicaClock(), move only in w.advance. w.holder returns a holder for an owner, with a TTL of 10 s and a margin of
// 2 s. w.hold acquires testKey with a new holder, and w.record reads that key from the store.

func TestInvalidInputIsRejectedLocally(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		for name, c := range map[string]struct {
			change func(*holder.Config)
			want   string
		}{
			"margin = ttl":         {func(c *holder.Config) { c.Margin = c.TTL }, "margin"},
			"margin > ttl":         {func(c *holder.Config) { c.Margin = c.TTL + 1 }, "margin"},
			"negative margin":      {func(c *holder.Config) { c.Margin = -1 }, "margin"},
			"ttl too short":        {func(c *holder.Config) { c.TTL, c.Margin = 50*time.Millisecond, 10*time.Millisecond }, "ttl"},
			"ttl too long":         {func(c *holder.Config) { c.TTL = 25 * time.Hour }, "ttl"},
			"fractional ttl":       {func(c *holder.Config) { c.TTL = ttl + 1 }, "ttl"},
			"rare renewals":        {func(c *holder.Config) { c.RenewInterval = c.TTL / 2 }, "renew_interval"},
			"blank owner":          {func(c *holder.Config) { c.Owner = " \u00a0" }, "owner"},
			"unknown renewal":      {func(c *holder.Config) { c.Renewal = holder.Manual + 1 }, "renewal"},
			"empty attribute name": {func(c *holder.Config) { c.Attributes = map[string]string{"": "x"} }, "attributes"},
		} {
			config := holder.Config{Owner: "r1", TTL: ttl, Margin: margin, Clock: w.replicaClock()}
			c.change(&config)
			_, err := holder.New(w.faulty, config)
			wantCode(t, name, err, lease.CodeInvalid)
			if err != nil && !strings.Contains(err.Error(), c.want) {
				t.Errorf("%s: %v does not name %s", name, err, c.want)
			}
		}
		_, err := w.holder("r1", w.replicaClock()).Acquire(t.Context(), "a\nb")
		wantCode(t, "a bad key", err, lease.CodeInvalid)
		assert.Zero(t, w.faulty.MaxInFlight(), "requests")
	})
}

func TestConfigReportsEveryProblem(t *testing.T) {
	_, err := holder.New(nil, holder.Config{Owner: " ", TTL: ttl, Margin: ttl})
	if err == nil || !strings.Contains(err.Error(), "owner") || !strings.Contains(err.Error(), "margin") {
		t.Errorf("New = %v, want errors for both owner and margin", err)
	}
}

func TestMarginDefaultsToFifthOfTTL(t *testing.T) {
	for _, ttl := range ttlRange() {
		for _, late := range []time.Duration{0, 1} { // the process is paused, so only Check can notice the deadline
			withHarness(t, func(t *testing.T, w *harness) {
				manual := func(c *holder.Config) { c.Renewal = holder.Manual }
				l := acquire(t, w.holder("r1", w.replicaClock(), ttlAndMargin(ttl, 0), manual), testKey)
				assert.Equal(t, ttl*4/5, l.Remaining(), "remaining")
				w.advance(ttl*4/5 - 1)
				assert.NoError(t, l.Check(), "TTL %v, before the deadline", ttl)
				w.advance(1 + late)
				assert.Error(t, l.Check(), "TTL %v, %v after the deadline", ttl, late)
			})
		}
	}
}

func TestErrorCodes(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		l := w.hold("r1", w.replicaClock())
		_, err := w.holder("r2", w.replicaClock()).Acquire(t.Context(), testKey)
		assert.EqualValues(t, "LEASE_HELD", lease.CodeOf(err), "held")
		w.faulty.Partition()
		assert.EqualValues(t, "UNAVAILABLE", lease.CodeOf(l.Renew(t.Context())), "unavailable")
		w.faulty.Heal()
		w.faulty.FailNext(leasetest.Renew, leasetest.Fault{LoseResponse: true})
		assert.EqualValues(t, "OUTCOME_UNKNOWN", lease.CodeOf(l.Renew(t.Context())), "unknown")
		w.advance(ttl)
		assert.EqualValues(t, "FENCED", lease.CodeOf(l.Check()), "fenced")
		assert.EqualValues(t, "LEASE_LOST", lease.CodeOf(l.Renew(t.Context())), "lost")
		_, err = holder.New(w.memory, holder.Config{TTL: -1})
		assert.EqualValues(t, "INVALID", lease.CodeOf(err), "invalid")
	})
}

func TestConfigDefaults(t *testing.T) {
	withHarness(t, func(t *testing.T, w *harness) {
		config := holder.Config{Clock: w.replicaClock()}
		h := newHolder(t, w.memory, config)
		assert.Equal(t, 8*time.Second, acquire(t, h, testKey).Remaining(), "time to the deadline")
		assert.Equal(t, 10*time.Second, w.record().Remaining, "TTL")
		assert.Equal(t, h.Owner(), w.record().Record.Owner, "owner")
		assert.Contains(t, h.Owner(), fmt.Sprintf(":%d:", os.Getpid()), "owner has the PID")
		assert.True(t, h.Owner() != newHolder(t, w.memory, config).Owner(), "owner is unique")
	})
}
