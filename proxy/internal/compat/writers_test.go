package compat_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

const (
	writersPerTenant = 2
	// writeInterval leaves CPU for the other recipes. The writers start together, so their requests overlap.
	writeInterval = 200 * time.Millisecond
)

// writers add notes to a deployment. Each note is unique, and begins with its tenant's name and a space.
type writers struct {
	d       *deployment
	tenants []string
	stop    func()

	mu           sync.Mutex
	acknowledged map[string][]string // by tenant
	failures     []error
}

func startWriters(d *deployment) *writers {
	w := &writers{d: d, acknowledged: map[string][]string{}}
	for i := range keyCount {
		tenant := fmt.Sprintf("customer-busy%d", i)
		w.tenants = append(w.tenants, tenant)
		// One at a time and with retries, so that even the control migrates each tenant.
		polltest.Eventually(d.t, clustertest.Timeout, tenant+" to start", func() bool { return w.write(tenant) })
	}
	ctx, cancel := context.WithCancel(d.t.Context())
	var group sync.WaitGroup
	w.stop = func() {
		cancel()
		group.Wait()
	}
	d.t.Cleanup(w.stop)
	for _, tenant := range slices.Repeat(w.tenants, writersPerTenant) {
		group.Go(func() { w.writeLoop(ctx, tenant) })
	}
	return w
}

func (w *writers) writeLoop(ctx context.Context, tenant string) {
	for ticks := time.Tick(writeInterval); ctx.Err() == nil; <-ticks {
		w.write(tenant)
	}
}

// write adds a note, and reports whether it was acknowledged.
func (w *writers) write(tenant string) bool {
	note := tenant + " " + rand.Text()
	err := w.d.addNote(tenant, note)
	w.mu.Lock()
	defer w.mu.Unlock()
	if err != nil {
		w.failures = append(w.failures, err)
		return false
	}
	w.acknowledged[tenant] = append(w.acknowledged[tenant], note)
	return true
}

// settle waits until every tenant makes progress, and returns the failures since its last call.
func (w *writers) settle() []error {
	count := func(tenant string) int {
		w.mu.Lock()
		defer w.mu.Unlock()
		return len(w.acknowledged[tenant])
	}
	goals := map[string]int{}
	for _, tenant := range w.tenants {
		goals[tenant] = count(tenant) + writersPerTenant*editsPerStep
	}
	for tenant, goal := range goals {
		polltest.Eventually(w.d.t, clustertest.Timeout, "notes of "+tenant, func() bool { return count(tenant) >= goal })
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	failures := w.failures
	w.failures = nil
	return failures
}

func (w *writers) checkNoFailure(step string) {
	w.d.t.Helper()
	assert.Empty(w.d.t, w.settle(), step)
}

// audit stops the writers, and compares the store with what was acknowledged.
func (w *writers) audit() (lost, misplaced []string) {
	w.stop()
	total := 0
	for _, tenant := range w.tenants {
		stored, err := selectStrings(w.d.export(tenant), "SELECT body FROM notes")
		require.NoError(w.d.t, err)
		for _, note := range stored {
			if !strings.HasPrefix(note, tenant+" ") {
				misplaced = append(misplaced, note)
			}
		}
		for _, note := range w.acknowledged[tenant] {
			total++
			if !slices.Contains(stored, note) {
				lost = append(lost, note)
			}
		}
	}
	w.d.t.Logf("%d notes acknowledged, %d lost, %d misplaced", total, len(lost), len(misplaced))
	return lost, misplaced
}
