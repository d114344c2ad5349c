package fsm_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// fillLarge acquires keys with 4 kB of attributes each, about 20 MiB in total, and returns them.
func fillLarge(m *machine, prefix string) []string {
	m.t.Helper()
	var keys []string
	for i := range 50 {
		var mutations []protocol.Mutation
		for j := range 100 {
			a := acquire(fmt.Sprintf("%s%04d", prefix, 100*i+j), "x", "", time.Second)
			a.Attributes = map[string]string{"padding": strings.Repeat("p", 4000)}
			mutations, keys = append(mutations, a), append(keys, a.Key)
		}
		for _, o := range m.do(mutations...) {
			if o.Err != nil {
				m.t.Fatal(o.Err)
			}
		}
	}
	return keys
}

func retireAll(m *machine, keys []string) {
	m.t.Helper()
	mutations := make([]protocol.Mutation, len(keys))
	for i, key := range keys {
		mutations[i] = retire(key, lease.RetireFree, "")
	}
	for _, o := range m.do(mutations...) {
		if o.Err != nil || !o.Result.Changed {
			m.t.Fatal(o)
		}
	}
}

// Retiring a key deletes its record. The test adds and retires 20 MiB of keys three times. The state file must reuse
// that space instead of growing, and must shrink when it is rebuilt from a snapshot.
func TestStateFileReclaimsSpaceOfRetiredKeys(t *testing.T) {
	testsize.Full(t, "fills a large state file")
	m := openMachine(t, fsm.Settings{})
	// churn adds and retires keys, and returns the size of the state file.
	churn := func(prefix string) int64 {
		keys := fillLarge(m, prefix)
		m.since += time.Minute
		retireAll(m, keys)
		m.snapshot() // flushes the write buffer
		return m.Bytes()
	}
	first := churn("a")
	churn("b")
	assert.Less(t, churn("c"), 3*first/2, "size after new keys have replaced retired ones")
	assert.Less(t, m.restored().Bytes(), first/10, "size after a rebuild from a snapshot")
}
