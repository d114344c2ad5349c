package sqlitetest_test

import (
	"regexp"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/internal/test/mutants"
)

// A trial lasts minutes, and most databases have a few kilobytes. A released proxy would rarely merge them, and never
// cache them. So the trials use a proxy with lower thresholds, and its logs must show that each mechanism has run.

// lowThresholds returns the edits for the proxy under test, and for the controls.
func lowThresholds() []mutants.Edit {
	const compaction = "internal/catalog/compaction.go"
	const failback = "internal/base/failback/failback.go"
	lower := func(file, name, from, to string) mutants.Edit {
		return mutants.Edit{File: tenantdb + file, Old: name + " = " + from + "\n", New: name + " = " + to + "\n"}
	}
	return []mutants.Edit{
		lower(compaction, "minUploads", "32", "3"),
		lower(compaction, "maxUploads", "256", "8"),
		lower(compaction, "maxInherited", "64", "4"),
		lower(compaction, "smallBytes", "64 << 10", "256"),
		lower(compaction, "negligibleBytes", "1 << 20", "1 << 10"),
		lower(compaction, "maxSnapshotAge", "7 * 24 * time.Hour", "40 * time.Second"),
		lower(compaction, "maxAgeWithoutSpare", "time.Hour", "20 * time.Second"),
		lower("internal/catalog/garbage.go", "maxMarkers", "512", "4"),
		// Each file has up to four ranges, whatever its size.
		{
			File: tenantdb + "internal/local/restore.go",
			Old:  "for offset := int64(0); offset < f.Size; offset += partBytes {",
			New:  "for offset, partBytes := int64(0), min(partBytes, 1<<10+f.Size/4); offset < f.Size; offset += partBytes {",
		},
		lower("internal/local/reset.go", "resetBytes", "8 << 20", "64 << 10"),
		lower("cache.go", "minCachedBytes", "256 << 10", "0"),
		lower("collector.go", "minGarbageMarkers", "16", "2"),
		lower("collector.go", "minGarbageFiles", "128", "6"),
		lower("maintenance.go", "deletionInterval", "10 * time.Second", "time.Second"),
		// Each cleanup lists every tenant, which is expensive for SeaweedFS.
		lower("cleanup.go", "cleanupInterval", "24 * time.Hour", "10 * time.Second"),
		{File: tenantdb + "cleanup.go", Old: "10*time.Minute + ", New: ""},
		// A leader hands over to a higher priority during the faults, however often that has failed.
		{File: failback, Old: "MinWait = 10 * time.Second\n", New: "MinWait = time.Second\n"},
		{File: failback, Old: "MaxWait = 4 * time.Hour\n", New: "MaxWait = 2 * time.Second\n"},

		// These two only log what a released proxy does not.
		{
			File: tenantdb + "open.go",
			Old:  `"files", len(d.chain),`,
			New: `"files", len(d.chain),
				"across_epochs", len(d.chain) > 0 && d.chain[0].Version.Epoch != d.objects.Head().Epoch,`,
		},
		{
			File: tenantdb + "tenant.go",
			Old:  "return save(data)",
			New:  `if part.Offset > 0 { os.Stderr.WriteString("downloaded a further range\n") }; return save(data)`,
		},
	}
}

// mechanism is something that the proxy must do during the trials, and the log line that shows it.
type mechanism struct{ name, pattern string }

func mechanisms() []mechanism {
	return []mechanism{
		{"chains across epochs", `restored the database.* across_epochs=true`},
		{"merges within an epoch", `merged files of the database.* snapshot=false`},
		{"merges into a snapshot", `merged files of the database.* snapshot=true`},
		{"starts from cached files", `found the database in the cache.* prefetched=false`},
		{"prefetches", `prefetched the database`},
		{"starts from a prefetch", `found the database in the cache.* prefetched=true`},
		{"ranged downloads", `downloaded a further range`},
		{"logs", `updated the history of the database.* bytes=[1-9]`},
		{"cleanups of sleeping tenants", `cleaned up the database.* files=[1-9]`},
	}
}

// coverage counts how often each mechanism has run. It is safe for concurrent use.
type coverage struct {
	mu     sync.Mutex
	counts map[mechanism]int // nil before the first trial
}

// add counts the lines in the logs of a trial.
func (c *coverage) add(logs string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.counts == nil {
		c.counts = map[mechanism]int{}
	}
	for _, m := range mechanisms() {
		c.counts[m] += len(regexp.MustCompile(m.pattern).FindAllStringIndex(logs, -1))
	}
}

// check fails the test if a mechanism has not run, unless -run has excluded all trials.
func (c *coverage) check(t *testing.T, store string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.counts == nil {
		return
	}
	for _, m := range mechanisms() {
		t.Logf("%s: %d %s", store, c.counts[m], m.name)
		assert.Positive(t, c.counts[m], "%s on %s: no log line matches %q", m.name, store, m.pattern)
	}
}
