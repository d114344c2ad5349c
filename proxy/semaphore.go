package proxy

// semaphore has as many slots as its capacity. To acquire one in a select statement, send to it.
type semaphore chan struct{}

func (s semaphore) acquire() { s <- struct{}{} }

func (s semaphore) release() { <-s }

// acquireAll waits until every slot has been released, and leaves none for later callers.
func (s semaphore) acquireAll() {
	for range cap(s) {
		s.acquire()
	}
}
