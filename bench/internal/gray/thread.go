package gray

import "runtime"

// thread is a dedicated operating system thread. Network namespaces and seccomp filters belong to
// a thread, and the processes that it starts inherit them. So a thread can stand for a host, and
// leaves nothing to clean up if the benchmark is killed.
type thread struct {
	calls   chan func() error
	results chan error
}

func startThread() *thread {
	t := &thread{calls: make(chan func() error), results: make(chan error)}
	go func() {
		runtime.LockOSThread() // never unlocked, so that the runtime does not reuse the thread
		defer close(t.results)
		for call := range t.calls {
			t.results <- call()
		}
	}()
	return t
}

func (t *thread) do(call func() error) error {
	t.calls <- call
	return <-t.results
}

func (t *thread) close() {
	close(t.calls)
	<-t.results
}
