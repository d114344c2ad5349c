//go:build unix

package tenantdb

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
)

// TestHistorySeeds compares exports at random times with a model. Every third seed has a wrong clock, and every third
// a limit that is too small. In the others, each export within the retention must be exact.
func TestHistorySeeds(t *testing.T) {
	for seed := range testsize.Pick[uint64](9, 1) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			chronicleTest(t, func(c *chronicle) {
				h := &historyRun{chronicle: c, random: rand.New(rand.NewPCG(seed, 0)), hasSkew: seed%3 == 1, isTight: seed%3 == 2}
				h.run()
			})
		})
	}
}

const seedRetention = 48 * time.Hour

type historyRun struct {
	*chronicle
	random           *rand.Rand
	hasSkew, isTight bool

	world    *skewedClock // the right time, which leaps over idle hours
	replicas []*replica
	owner    owner
	isSkewed []bool // for each moment
	failing  atomic.Bool
	exact    int
}

func (h *historyRun) run() {
	h.world = &skewedClock{Clock: h.clock}
	h.clock = h.world
	var calls atomic.Int64
	fails := func() bool { return h.failing.Load() && calls.Add(1)%3 == 0 }
	for i := range 3 {
		clock := &skewedClock{Clock: h.world}
		if h.hasSkew && i == 2 {
			clock.skew.Store(int64(time.Duration(h.random.IntN(7200)-3600) * time.Second))
		}
		h.replicas = append(h.replicas, h.replica((&brokenArchive{fails: fails}).install, func(c *Config) {
			c.Clock, c.Retention = clock, seedRetention
			if h.isTight {
				c.HistoryBytes = 64 << 10
			}
		}))
	}

	h.start()
	steps := []func(){h.move, h.start, h.stray, h.edit, h.replace, h.sleep, h.cleanUp, h.batch, h.failArchive}
	for round := range 3 {
		h.random.Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
		chosen := steps
		if round == 0 { // it only makes a history to erase
			chosen = testsize.Pick(steps, []func(){h.failArchive})
		}
		for _, step := range chosen {
			h.write(1 + h.random.IntN(1<<h.random.IntN(8)))
			step()
			h.checkAny()
		}
		if round == 0 {
			h.forget(acme)
			h.moments, h.isSkewed = nil, nil
			h.await("the history is erased", func() bool { return len(h.archived("")) == 0 })
			h.start()
		}
	}
	for range testsize.Pick(25, 10) {
		h.checkAny()
	}
	require.Positive(h.t, h.exact)
	require.NotEmpty(h.t, h.archived(""))
}

func (h *historyRun) checkAny() {
	h.markSkewed(false)
	i := h.random.IntN(len(h.moments))
	if h.clock.Wall().Sub(h.moments[i].at) > seedRetention-time.Hour {
		return
	}
	if h.hasSkew { // a time near the wrong clock's uploads has no right answer, but each version has
		notes, _, err := h.exportAs(ExportRequest{Version: h.moments[i].version})
		require.NoError(h.t, err)
		require.Equal(h.t, h.moments[i].notes, notes)
		if h.isSkewed[i] || h.isSkewed[min(i+1, len(h.moments)-1)] {
			return
		}
	}
	result := h.check(i)
	require.True(h.t, result.Exact || result.ClocksDisagree || h.isTight, "moment %d: %+v", i, result)
	if result.Exact {
		h.exact++
	}
}

func (h *historyRun) markSkewed(isSkewed bool) {
	for len(h.isSkewed) < len(h.moments) {
		h.isSkewed = append(h.isSkewed, isSkewed)
	}
}

func (h *historyRun) write(count int) {
	h.markSkewed(false)
	h.chronicle.write(h.owner, count)
	h.markSkewed(h.hasSkew && h.owner.manager == h.replicas[2].Manager)
}

// start takes the tenant as after a kill.
func (h *historyRun) start() { h.owner = h.replicas[h.random.IntN(len(h.replicas))].start(acme) }

func (h *historyRun) move() {
	h.owner.stop()
	h.start()
}

func (h *historyRun) stray() {
	former := h.owner
	for h.owner.manager == former.manager {
		former = h.owner
		h.start()
	}
	former.commit("stray")
	_ = former.Barrier().Wait(h.t.Context())
}

func (h *historyRun) head() catalog.Version {
	l, err := h.owner.tenant.listDir(h.t.Context(), catalog.Epoch{})
	require.NoError(h.t, err)
	return l.Head()
}

// edit runs a command whose changes must not exist until its end.
func (h *historyRun) edit() {
	e, err := h.replicas[0].config.Store.BeginEdit(h.t.Context(), h.acquire(acme))
	require.NoError(h.t, err)
	defer e.Close()
	require.NoError(h.t, e.Run(h.t.Context(), func() error {
		command := connect(h.t, e.Path())
		command.commit("edit,")
		command.exec("PRAGMA busy_timeout = 0; PRAGMA wal_checkpoint(FULL)")
		time.Sleep(3 * time.Second)
		return nil
	}))
	h.moments[len(h.moments)-1].at = h.clock.Wall()
	time.Sleep(time.Millisecond)
	_, err = e.Store(h.t.Context())
	require.NoError(h.t, err)
	h.record(h.notes()+"edit,", h.head())
	h.start()
}

// replace imports a database, while the owner keeps writing.
func (h *historyRun) replace() {
	path := filepath.Join(h.t.TempDir(), "import.db")
	source := connect(h.t, path)
	source.exec(fmt.Sprint("PRAGMA page_size = ", 512<<h.random.IntN(5)))
	source.exec("CREATE TABLE large AS SELECT randomblob(?)", 1<<h.random.IntN(20))
	note := fmt.Sprint("import", len(h.moments), ",")
	source.commit(note)
	snapshot, err := NewSnapshot(h.t.Context(), path)
	require.NoError(h.t, err)
	defer snapshot.Close()
	h.write(2)
	require.NoError(h.t, h.replicas[0].config.Store.Import(h.t.Context(), h.acquire(acme), snapshot))
	h.record(note, h.head())
	h.start()
	require.NoError(h.t, os.Remove(path))
}

func (h *historyRun) sleep() {
	h.world.skew.Add(int64(time.Duration(h.random.IntN(30*60)) * time.Minute))
}

func (h *historyRun) cleanUp() {
	h.owner.stop()
	err := h.replicas[0].cleanUp(h.t.Context())
	require.True(h.t, err == nil || h.failing.Load(), err)
	h.start()
}

// batch makes one upload of several captures.
func (h *historyRun) batch() {
	h.markSkewed(false)
	h.owner.commit("batch,")
	_, err := h.owner.copy.Checkpoint(h.t.Context())
	require.NoError(h.t, err)
	h.owner.commit("batch,")
	h.owner.flush()
	h.record(h.notes()+"batch,batch,", h.head())
	h.markSkewed(h.hasSkew && h.owner.manager == h.replicas[2].Manager)
}

func (h *historyRun) failArchive() {
	h.failing.Store(true)
	defer h.failing.Store(false)
	h.write(minGarbageFiles + 40)
}
