package storage

import (
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/internal/base/diskspace"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// freeSpace rejects writes while the disk is nearly full, so that they do not fail with ENOSPC. The log and the
// snapshot store call [freeSpace.admit] before they write.
//
// A rejected write is harmless, but a failed one is not. When a commit of bbolt fails, we cannot tell what has
// reached the disk, so the node has to stop. bbolt's MaxSize does not help, because other files fill the disk
// too.
//
// With the defaults, the disk becomes "full" when less than the reserve of 64 MiB is free, and stays full until 80 MiB
// are. Raft's votes are still written meanwhile. If other programs use up the reserve too, freeSpace makes room for
// votes by deleting the ballast, a file of 4 MiB that exists only for this purpose.
type freeSpace struct {
	dir  string
	free func(dir string) (uint64, error) // asks the file system for its free bytes
	// reserve is the configured reserve. [freeSpace.neededLocked] returns the effective one.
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
	largest   uint64 // the size of the largest write so far
	checkErr  error  // the error of the last check
}

const (
	checkInterval  = 200 * time.Millisecond
	defaultReserve = 64 << 20
	// A write is assumed to use twice its size, because bbolt copies the pages that it changes.
	copiesOfAChange = 2
	// unknownFree is the value of lastFree before the first successful check.
	unknownFree = math.MaxUint64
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
	s.lastFree.Store(unknownFree)
	return s
}

// admit returns a [*FullError] if there is no space to write size bytes, and otherwise
// subtracts them from the free space. If the free space cannot be determined, all writes are
// admitted.
func (s *freeSpace) admit(size uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.largest = max(s.largest, size)
	// Rely on the estimate in s.left, unless it is old or this write would reach the reserve.
	reachesReserve := s.left < s.neededLocked()+copiesOfAChange*size
	if reachesReserve || time.Since(s.checkedAt) >= checkInterval {
		s.checkLocked()
	}
	if s.full.Load() {
		return s.rejectLocked()
	}
	s.left -= min(s.left, copiesOfAChange*size)
	return nil
}

func (s *freeSpace) rejectLocked() error {
	s.metrics.rejected.Inc()
	needed := s.neededLocked()
	return &FullError{Dir: s.dir, Free: s.left, Reserve: needed + slack(needed)}
}

// neededLocked returns the free space below which the disk is full. It always has room for the largest write.
func (s *freeSpace) neededLocked() uint64 { return max(s.reserve, copiesOfAChange*s.largest) }

// slack returns the extra free space that is required to leave the full state, so that the state does not flap.
// It exceeds the size of the ballast file, so deleting that file is never enough.
func slack(needed uint64) uint64 { return max(needed/4, 2*ballastBytes) }

// checkLocked measures the free space, and decides whether the disk is full.
func (s *freeSpace) checkLocked() {
	end := s.watchdog.begin(opFreeSpace)
	free, err := s.free(s.dir)
	end()
	s.checkedAt = time.Now()
	s.checkErr = err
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
	if free := s.lastFree.Load(); free != unknownFree {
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
	checkErr := s.checkErr
	s.mu.Unlock()

	problem := ""
	switch {
	case checkErr != nil:
		problem = fmt.Sprintf("cannot determine free disk space: %v", checkErr)
	case full:
		problem = "disk full: rejecting writes until space is freed"
	}

	if problem != logged && problem != "" {
		s.logger.Warn(problem, "dir", s.dir, "free", left, "reserve", needed)
	}
	if problem == "" && logged != "" {
		s.logger.Info("disk space is available again", "dir", s.dir, "free", left)
	}
	if checkErr == nil {
		s.monitorBallast(left, needed, full)
	}
	return problem
}

// monitorBallast deletes the ballast file when the disk has almost no space left. It creates the file again
// once that cannot make the disk full.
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

// measureFreeBytes is the default of [Config.Free]. On a system that cannot tell, the disk never counts as full.
func measureFreeBytes(dir string) (uint64, error) {
	space, err := diskspace.Of(dir)
	if errors.Is(err, errors.ErrUnsupported) {
		return math.MaxUint64, nil
	}
	return space.Free, err
}
