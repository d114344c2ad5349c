package slow

import (
	"runtime"

	"github.com/leasenode/leasenode/internal/base/proccluster"
)

// Thread is a dedicated operating system thread. Network namespaces and seccomp filters belong to
// a thread, and the processes that it starts inherit them. So a thread can stand for a host, and
// leaves nothing to clean up if the benchmark is killed.
type Thread struct {
	calls   chan func() error
	results chan error
}

// StartThread starts a thread. The caller must close it.
func StartThread() *Thread {
	t := &Thread{calls: make(chan func() error), results: make(chan error)}
	go func() {
		runtime.LockOSThread() // never unlocked, so that the runtime does not reuse the thread
		defer close(t.results)
		for call := range t.calls {
			t.results <- call()
		}
	}()
	return t
}

// Do runs call on the thread.
func (t *Thread) Do(call func() error) error {
	t.calls <- call
	return <-t.results
}

// Start starts a process from the thread.
func (t *Thread) Start(c proccluster.Command) (p *proccluster.Process, err error) {
	err = t.Do(func() (err error) {
		p, err = proccluster.Start(c)
		return err
	})
	return p, err
}

// Close ends the thread. The kernel then kills the child processes that were started from it. Before
// [StartThread], any goroutine may have run on this thread and started a process, so stop all child processes
// first.
func (t *Thread) Close() {
	close(t.calls)
	<-t.results
}
