package pace

import (
	"errors"
	"os"
	"runtime"
	"runtime/metrics"
	"time"
)

const (
	// maxRunnable is how many goroutines may be waiting for each processor when a round begins.
	maxRunnable = 2
	// maxCatchUpTime keeps the process's other work from stopping the rounds altogether.
	maxCatchUpTime = 500 * time.Millisecond
	// A round that takes longer than slowRound halves the size of the next, down to minSize. Any other adds sizeStep.
	slowRound = 20 * time.Millisecond
	minSize   = 1.0 / 16
	sizeStep  = 1.0 / 64
	// recheckInterval is a small part of a round.
	recheckInterval = 100 * time.Microsecond
)

// Runtime observes Go's scheduler. It is not safe for concurrent use.
type Runtime struct {
	reader, writer *os.File // a pipe
	runnable       [1]metrics.Sample
	size           float64 // of the latest round
}

// OpenRuntime returns a Runtime that the caller must close.
func OpenRuntime() (*Runtime, error) {
	reader, writer, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	r := &Runtime{reader: reader, writer: writer, size: 1}
	r.runnable[0].Name = "/sched/goroutines/runnable:goroutines"
	return r, nil
}

// Close releases the file descriptors of r.
func (r *Runtime) Close() error { return errors.Join(r.reader.Close(), r.writer.Close()) }

// CatchUp returns when the sockets that are ready now have been served, and few goroutines are runnable. It returns
// the size of the next round, up to 1. A renewal waits for several rounds, so they must be smaller on a slow machine.
func (r *Runtime) CatchUp() (size float64) {
	began := time.Now()
	r.awaitPoller()
	runtime.Gosched()
	for r.isBehind() && time.Since(began) < maxCatchUpTime {
		time.Sleep(recheckInterval)
	}
	if time.Since(began) > slowRound {
		r.size = max(r.size/2, minSize)
	} else {
		r.size = min(r.size+sizeStep, 1)
	}
	return r.size
}

// awaitPoller sends a byte through the network poller, where it waits in line as the response to a renewal does. A busy
// process polls only 128 sockets every 10 ms, and the goroutines of the others do not count as runnable.
func (r *Runtime) awaitPoller() {
	raw, err := r.reader.SyscallConn()
	if err != nil {
		return
	}
	var message [1]byte
	sent := false
	_ = raw.Read(func(uintptr) (done bool) { // fails on a platform that cannot poll pipes
		if sent {
			return true
		}
		_, err := r.writer.Write(message[:])
		sent = err == nil
		return !sent
	})
	if sent {
		_, _ = r.reader.Read(message[:])
	}
}

func (r *Runtime) isBehind() bool {
	metrics.Read(r.runnable[:])
	return r.runnable[0].Value.Uint64() > uint64(maxRunnable*runtime.GOMAXPROCS(0))
}
