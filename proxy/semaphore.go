package proxy

// semaphore has as many slots as its capacity. To acquire one in a select statement, send to it.
type semaphore chan struct{}

func (s semaphore) acquire() { s <- struct{}{} }

func (s semaphore) release() { <-s }
