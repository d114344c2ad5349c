package statestoretest_test

import (
	"testing"

	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/holder/statestore/statestoretest"
)

func conform(t *testing.T, s statestoretest.Subject) {
	t.Helper()
	for _, check := range statestoretest.Checks() {
		t.Run(check.Name, func(t *testing.T) {
			if err := check.Run(t.Context(), s); err != nil {
				t.Error(err)
			}
		})
	}
	if left, err := s.Store.List(t.Context(), ""); err != nil || len(left) != 0 {
		t.Errorf("the checks have left %q, %v", left, err)
	}
}

func TestTheStoreInMemoryKeepsTheContract(t *testing.T) {
	memory := statestoretest.NewMemory()
	conform(t, statestoretest.Subject{Store: memory, Reopen: func() (statestore.ObjectStore, error) { return memory, nil }, PageSize: 1000})
}

func TestADirectoryKeepsTheContract(t *testing.T) {
	dir := t.TempDir()
	folder, err := statestore.OpenDirectory(dir)
	if err != nil {
		t.Fatal(err)
	}
	conform(t, statestoretest.Subject{Store: folder, Reopen: func() (statestore.ObjectStore, error) { return statestore.OpenDirectory(dir) }})
}

func TestAStoreWithoutFaultsKeepsTheContract(t *testing.T) {
	conform(t, statestoretest.Subject{Store: statestoretest.NewFaulty(statestoretest.NewMemory())})
}
