package main

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/leasenode/leasenode/lease"
)

// failingCluster accepts a number of changes, and then becomes unavailable.
type failingCluster struct {
	fakeCluster
	changes int
}

func (f *failingCluster) change() error {
	if f.changes == 0 {
		return lease.ErrUnavailable
	}
	f.changes--
	return nil
}

func (f *failingCluster) ChangeMember(context.Context, lease.MemberChange) error { return f.change() }

func (f *failingCluster) Retire(_ context.Context, req lease.RetireRequest) ([]lease.Outcome, error) {
	retired := lease.Outcome{Result: lease.Result{Changed: true}}
	return slices.Repeat([]lease.Outcome{retired}, len(req.Keys)), f.change()
}

func (f *failingCluster) Restore(context.Context, []byte) (lease.RestoreProgress, error) {
	return lease.RestoreProgress{}, f.change()
}

// Each command needs several changes. If the first fails, the code is UNAVAILABLE, which guarantees that nothing
// was applied. If the second fails, it must be OUTCOME_UNKNOWN.
func TestPartialFailureReportsUnknownOutcome(t *testing.T) {
	for name, args := range map[string][]string{
		"add":     {"member", "add", "n2"},
		"replace": {"member", "replace", "n2"},
		"restore": {"backup", "restore", "../../internal/test/integration/testdata/golden/v0.1.0/node.backup"},
		"retire":  append([]string{"retire"}, slices.Repeat([]string{"k"}, lease.MaxBatchRetire+1)...),
	} {
		for changes, want := range []lease.Code{lease.CodeUnavailable, lease.CodeOutcomeUnknown} {
			cluster := &failingCluster{fakeCluster{status: twoOfThree()}, changes}
			got := invocation{cluster: cluster}.run(append(args, "-o", "json")...)
			if got.code != exitUnavailable || !strings.Contains(got.stdout, `"`+string(want)+`"`) {
				t.Errorf("%s after %d changes: want %s, got %+v", name, changes, want, got)
			}
		}
	}
}
