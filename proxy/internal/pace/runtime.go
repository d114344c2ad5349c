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
	maxCatchUpTime = 250 * time.Millisecond
	// recheckInterval is a small part of a round.
	recheckInterval = 100 * time.Microsecond
)

// Runtime observes Go's scheduler. It is not safe for concurrent use.
type Runtime struct {
	reader, writer *os.File // a pipe
	runnable       [1]metrics.Sample
}

// OpenRuntime returns a Runtime that the caller must close.
func OpenRuntime() (*Runtime, error) {
	reader, writer, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	r := &Runtime{reader: reader, writer: writer}
	r.runnable[0].Name = "/sched/goroutines/runnable:goroutines"
	return r, nil
}

// Close releases the file descriptors of r.
func (r *Runtime) Close() error { return errors.Join(r.reader.Close(), r.writer.Close()) }

// CatchUp returns when the sockets that are ready now have been served, and few goroutines are runnable.
func (r *Runtime) CatchUp() {
	r.awaitPoller()
	runtime.Gosched()
	for began := time.Now(); r.isBehind() && time.Since(began) < maxCatchUpTime; {
		time.Sleep(recheckInterval)
	}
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
