package storage

import (
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// freeSpace rejects writes that need more space while the disk is nearly full, so that neither
// bbolt nor a snapshot gets ENOSPC.
//
// bbolt does not recover from ENOSPC. The error of a commit does not say whether writing a data
// page, an fsync, or writing the meta page has failed. After a failed data page, the disk is
// unchanged, and bbolt only reads the whole file again to find its free pages. After a failed
// fsync, written pages are lost although the kernel still returns them. After a failed meta
// page, later transactions build on the one that was reported as failed. So any error of bbolt
// trips the fail-stop, ENOSPC too, and the process restarts from what is on the disk. bbolt's
// MaxSize does not help: it limits one file, but other files fill the disk too.
//
// Between two checks of the disk, written bytes are subtracted from the free space twice, since
// bbolt copies the pages that it changes.
type freeSpace struct {
	dir  string
	free func(dir string) (uint64, error)
	// reserve is the free space that writes need, unless twice the largest batch is more.
	reserve uint64
	logger  hclog.Logger
	metrics *metrics
	// watchdog watches the checks of the disk, which can hang too.
	watchdog *watchdog
	ballast  *ballast
	// full is written with mu held.
	full atomic.Bool
	// lastFree is the free space at the last check, for metrics: they must not wait for mu,
	// which is held while the disk hangs.
	lastFree atomic.Uint64

	mu        sync.Mutex
	checkedAt time.Time
	left      uint64 // the free space at the last check, less what was written since
	largest   uint64 // the largest batch
	fault     error  // of the last check
}

const (
	checkInterval   = 200 * time.Millisecond
	defaultReserve  = 64 << 20
	copiesOfAChange = 2
)

func newFreeSpace(cfg Config, m *metrics, w *watchdog) *freeSpace {
	s := &freeSpace{
		dir:      cfg.Dir,
		free:     cfg.Free,
		reserve:  cfg.Reserve,
		logger:   cfg.Logger,
		metrics:  m,
		watchdog: w,
		ballast:  &ballast{dir: cfg.Dir},
	}
	s.lastFree.Store(math.MaxUint64)
	return s
}

// admit returns a [*FullError] if there is no space to write size bytes, and otherwise
// subtracts them from the free space. If the free space cannot be determined, all writes are
// admitted.
func (s *freeSpace) admit(size uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.largest = max(s.largest, size)
	if s.left < s.neededLocked()+copiesOfAChange*size || time.Since(s.checkedAt) >= checkInterval {
		s.checkLocked()
	}
	if s.full.Load() {
		return s.rejectLocked()
	}
	s.left -= min(s.left, copiesOfAChange*size)
	return nil
}

// exhausted is called when an admitted write found no space, because other files have used it. It
// returns the [*FullError].
func (s *freeSpace) exhausted() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.full.Store(true)
	s.checkLocked()
	return s.rejectLocked()
}

func (s *freeSpace) rejectLocked() error {
	s.metrics.rejected.Inc()
	needed := s.neededLocked()
	return &FullError{Dir: s.dir, Free: s.left, Reserve: needed + slack(needed)}
}

func (s *freeSpace) neededLocked() uint64 { return max(s.reserve, copiesOfAChange*s.largest) }

// slack is the extra free space required to leave the full state. It prevents flapping, including
// when the ballast file is deleted.
func slack(needed uint64) uint64 { return max(needed/4, 2*ballastBytes) }

// checkLocked determines the free space.
func (s *freeSpace) checkLocked() {
	end := s.watchdog.begin(opFreeSpace)
	free, err := s.free(s.dir)
	end()
	s.checkedAt = time.Now()
	s.fault = err
	if err != nil {
		s.full.Store(false)
		return
	}

	s.left = free
	s.lastFree.Store(free)
	needed := s.neededLocked()
	if s.full.Load() {
		needed += slack(needed)
	}
	s.full.Store(free < needed)
}

// freeBytes returns the free space at the last check, for a metric; NaN if it is unknown.
func (s *freeSpace) freeBytes() float64 {
	if free := s.lastFree.Load(); free < math.MaxUint64 {
		return float64(free)
	}
	return math.NaN()
}

// monitorLoop checks the disk even when the node is idle. It logs transitions between full and not
// full, and creates or deletes the ballast file.
func (s *freeSpace) monitorLoop(stop <-chan struct{}) {
	logged := ""
	for {
		logged = s.monitor(logged)
		select {
		case <-stop:
			return
		case <-wakeup.Next(checkInterval):
		}
	}
}

// monitor checks the disk once. It gets the problem that was last logged, and returns the current
// one, or "" if there is none.
func (s *freeSpace) monitor(logged string) string {
	s.mu.Lock()
	s.checkLocked()
	left := s.left
	needed := s.neededLocked()
	full := s.full.Load()
	fault := s.fault
	s.mu.Unlock()

	state := ""
	switch {
	case fault != nil:
		state = fmt.Sprintf("cannot determine free disk space: %v", fault)
	case full:
		state = "disk full: rejecting writes until space is freed"
	}

	if state != logged && state != "" {
		s.logger.Warn(state, "dir", s.dir, "free", left, "reserve", needed)
	}
	if state == "" && logged != "" {
		s.logger.Info("disk space is available again", "dir", s.dir, "free", left)
	}
	if fault == nil {
		s.monitorBallast(left, needed, full)
	}
	return state
}

func (s *freeSpace) monitorBallast(left, needed uint64, full bool) {
	switch {
	case left < ballastBytes/2:
		if released, err := s.ballast.release(); err != nil {
			s.logger.Warn("failed to delete the ballast file", "dir", s.dir, "error", err)
		} else if released {
			s.logger.Warn("disk full: deleting the ballast file so that votes can be written", "dir", s.dir)
		}
	case !full && left > needed+slack(needed)+ballastBytes:
		if err := s.ballast.create(); err != nil {
			s.logger.Warn("failed to create the ballast file", "dir", s.dir, "error", err)
		}
	}
}
