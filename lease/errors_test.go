package lease_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
)

func TestCodeOf(t *testing.T) {
	for _, c := range []struct {
		err  error
		want lease.Code
	}{
		{&lease.HeldError{}, "LEASE_HELD"},
		{&lease.LostError{}, "LEASE_LOST"},
		{&lease.FencedError{}, "FENCED"},
		{lease.ErrUnavailable, "UNAVAILABLE"},
		{lease.ErrOutcomeUnknown, "OUTCOME_UNKNOWN"},
		{&lease.InvalidError{}, "INVALID"},
		{&lease.ExhaustedError{}, "EXHAUSTED"},
		{&lease.NotWaitingError{}, "NOT_WAITING"},
	} {
		t.Run(string(c.want), func(t *testing.T) {
			for _, err := range []error{c.err, fmt.Errorf("call n1: %w", c.err), errors.Join(context.Canceled, c.err)} {
				if got := lease.CodeOf(err); got != c.want {
					t.Errorf("CodeOf(%q) = %q, want %q", err, got, c.want)
				}
			}
		})
	}
	for _, err := range []error{nil, context.Canceled, errors.New("LEASE_HELD")} {
		if got := lease.CodeOf(err); got != "" {
			t.Errorf("CodeOf(%v) = %q, want none", err, got)
		}
	}
}

func TestUnavailableAndOutcomeUnknownAreDistinct(t *testing.T) {
	if errors.Is(lease.ErrUnavailable, lease.ErrOutcomeUnknown) || errors.Is(lease.ErrOutcomeUnknown, lease.ErrUnavailable) {
		t.Error("errors.Is matches ErrUnavailable with ErrOutcomeUnknown")
	}
}

// Callers that retry transient errors must not retry a FencedError.
func TestFencedErrorIsNotRetryable(t *testing.T) {
	err := error(&lease.FencedError{Reason: lease.ReasonExpiredLocally, Cause: lease.CauseUnreachable})
	if errors.Is(err, lease.ErrUnavailable) || errors.Is(err, lease.ErrOutcomeUnknown) {
		t.Error("FencedError matches ErrUnavailable or ErrOutcomeUnknown")
	}
}

// Scripts and metrics rely on these names.
func TestReasonAndCauseNamesAreStable(t *testing.T) {
	got := fmt.Sprint(lease.ReasonExpiredLocally, " ", lease.ReasonLost, " ", lease.ReasonReleased, " ", lease.ReasonClosed, "; ",
		lease.CauseUnreachable, " ", lease.CauseSuperseded, " ", lease.CauseExpired, " ", lease.CauseReleased, " ", lease.CauseClosed)
	want := "lease_expired_locally lease_lost lease_released holder_closed; " +
		"unreachable superseded expired released closed"
	if got != want {
		t.Errorf("reason and cause names = %s, want %s", got, want)
	}
}

func TestErrorMessagesGiveCauseAndRemedy(t *testing.T) {
	record := lease.Record{Key: "the/key", Owner: "r1", Epoch: 7}
	for name, c := range map[string]struct {
		err  error
		want []string
	}{
		"held": {
			&lease.HeldError{Record: record, Remaining: 1500 * time.Millisecond},
			[]string{`"the/key"`, `"r1"`, "epoch 7", "1.5s", "wait"},
		},
		"never granted": {
			&lease.LostError{Record: lease.Record{Key: "the/key"}},
			[]string{`"the/key"`, "never granted", "spelling"},
		},
		"over": {
			&lease.LostError{Record: record},
			[]string{`"the/key"`, `"r1"`, "epoch 7", "has ended", "stop"},
		},
		"superseded": {
			&lease.LostError{Record: record, Remaining: time.Second},
			[]string{`"the/key"`, `held by "r1" at epoch 7`, "not by the given owner at the given epoch", "stop"},
		},
		"fenced": {
			&lease.FencedError{
				Reason: lease.ReasonExpiredLocally,
				Cause:  lease.CauseUnreachable,
				Key:    "the/key",
				Epoch:  7,
			},
			[]string{`"the/key"`, "epoch 7", "lease_expired_locally", "unreachable", "stop", "renewal"},
		},
		"fenced, lost": {
			&lease.FencedError{Reason: lease.ReasonLost, Cause: lease.CauseSuperseded, Key: "the/key", Epoch: 7},
			[]string{`"the/key"`, "epoch 7", "lease_lost", "superseded", "stop", "acquire it again"},
		},
		"fenced, rolled back": {
			&lease.FencedError{Reason: lease.ReasonLost, Cause: lease.CauseRolledBack},
			[]string{"acquire it again after the cluster is restored"},
		},
		"rolled back": {
			&lease.RolledBackError{ClusterID: "c1", Seen: 9, Index: 4},
			[]string{"c1", "from log index 9 to 4", "leasenode init --restore"},
		},
		"closed": {
			&lease.FencedError{Reason: lease.ReasonClosed, Cause: lease.CauseClosed, Key: "the/key", Epoch: 7},
			[]string{`"the/key" at epoch 7 is no longer held`, "holder_closed", "without releasing it"},
		},
		"released": {
			&lease.FencedError{Reason: lease.ReasonReleased, Cause: lease.CauseReleased, Key: "the/key", Epoch: 7},
			[]string{`"the/key" at epoch 7 is no longer held`, "lease_released", "gave it up"},
		},
		"invalid": {
			&lease.InvalidError{Field: "ttl", Problem: "0s is outside", Limit: "100ms to 24h"},
			[]string{"ttl", "0s is outside", "100ms to 24h"},
		},
		"exhausted": {&lease.ExhaustedError{Resource: "keys", Limit: 10}, []string{"keys", "10"}},
		"exhausted key": {
			&lease.ExhaustedError{Resource: "epochs", Limit: 10, Key: "the/key"},
			[]string{"epochs", "10", `"the/key"`},
		},
		"not waiting": {
			&lease.NotWaitingError{Key: "the/key", Owner: "r2"},
			[]string{`"the/key" was not released`, `"r2" is not waiting`, "without naming an owner"},
		},
		"evicted": {
			&lease.LostError{
				Record:    lease.Record{Key: "the/key", Owner: "r1", Epoch: 7, Evicted: true},
				Remaining: time.Second,
			},
			[]string{`"the/key"`, `"r1"`, "epoch 7", "was evicted", "1s", "stop"},
		},
		"in use": {
			&lease.InUseError{Key: "the/key", Problem: "somebody waits"},
			[]string{`"the/key" was not retired`, "somebody waits"},
		},
		"loading": {&lease.RestoringError{Key: "the/key"}, []string{`"the/key"`, "being restored", "retry"}},
		"hold-off": {
			&lease.RestoringError{Key: "the/key", Remaining: time.Second},
			[]string{`"the/key"`, "another 1s"},
		},
		"no restore": {&lease.RestoreError{Problem: "it is used"}, []string{"was not restored", "it is used"}},
		"outdated": {
			&lease.NotSupportedError{Feature: "evict", Members: []string{"n1", "n2"}},
			[]string{"evict is not supported yet", "upgrade n1, n2"},
		},
		"soon": {
			&lease.NotSupportedError{Feature: "evict"},
			[]string{"evict is not supported yet", "retry", "--hold-version"},
		},
		"unavailable": {lease.ErrUnavailable, []string{"not applied", "retry"}},
		"unknown":     {lease.ErrOutcomeUnknown, []string{"may have been applied", "retry it unchanged"}},
	} {
		for _, part := range c.want {
			if !strings.Contains(c.err.Error(), part) {
				t.Errorf("%s: Error() = %q, want it to contain %q", name, c.err, part)
			}
		}
		if name == "released" && (strings.Contains(c.err.Error(), "fenced") || strings.Contains(c.err.Error(), "acquire")) {
			t.Errorf("Error() after a release = %q, want no mention of fencing or acquiring", c.err)
		}
		// Releases and evictions fail with these too.
		if code := lease.CodeOf(c.err); code == lease.CodeLost || code == lease.CodeOutcomeUnknown {
			if strings.Contains(c.err.Error(), "acquire") {
				t.Errorf("%s: Error() = %q, want no advice on acquiring", name, c.err)
			}
		}
		if strings.Contains(c.err.Error(), "\n") {
			t.Errorf("%s: %q is not one line", name, c.err)
		}
	}
}

// A key or owner must not inject control sequences into a terminal.
func TestErrorMessagesQuoteUserInput(t *testing.T) {
	record := lease.Record{Key: "k\n\x1b[2J", Owner: "o\n\x1b[2J", Epoch: 1}
	for _, err := range []error{
		&lease.HeldError{Record: record},
		&lease.LostError{Record: record},
		&lease.LostError{Record: record, Remaining: 1},
		&lease.ExhaustedError{Resource: "epochs", Key: record.Key},
		&lease.FencedError{Key: record.Key},
		&lease.NotWaitingError{Key: record.Key, Owner: record.Owner},
	} {
		if strings.ContainsAny(err.Error(), "\n\x1b") {
			t.Errorf("%q has a control character", err)
		}
	}
}
