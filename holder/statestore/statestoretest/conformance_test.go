package statestoretest_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/holder/statestore/statestoretest"
)

func runConformance(t *testing.T, s statestoretest.Subject) {
	t.Helper()
	for _, check := range statestoretest.Checks() {
		t.Run(check.Name, func(t *testing.T) {
			assert.NoError(t, check.Run(t.Context(), s))
		})
	}
	if left, err := s.Store.List(t.Context(), ""); err != nil || len(left) != 0 {
		t.Errorf("List after the checks = %q, %v, want no objects", left, err)
	}
}

func TestMemoryConformance(t *testing.T) {
	memory := statestoretest.NewMemory()
	runConformance(t, statestoretest.Subject{Store: memory, Reopen: func() (statestore.ObjectStore, error) { return memory, nil }, PageSize: 1000})
}

func TestDirectoryConformance(t *testing.T) {
	dir := t.TempDir()
	store, err := statestore.OpenDirectory(dir)
	require.NoError(t, err)
	runConformance(t, statestoretest.Subject{Store: store, Reopen: func() (statestore.ObjectStore, error) { return statestore.OpenDirectory(dir) }})
}

func TestFaultyConformance(t *testing.T) {
	runConformance(t, statestoretest.Subject{Store: statestoretest.NewFaulty(statestoretest.NewMemory())})
}
