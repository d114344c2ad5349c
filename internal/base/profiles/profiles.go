// Package profiles serves Go's profiles, for nodes and proxies. It restricts nobody, so its caller must.
package profiles

import (
	"net/http"
	"net/http/pprof"
	"runtime"
	"sync"
)

const (
	// Sample once per blockRate nanoseconds spent blocked, and once per mutexRate contention
	// events.
	blockRate = 10_000
	mutexRate = 10
)

// Handler serves the endpoints under /debug/pprof/, except the command line, which can have secrets.
func Handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("/debug/pprof/", pprof.Index)
	contended := &contention{}
	mux.Handle("/debug/pprof/block", contended.during(pprof.Handler("block")))
	mux.Handle("/debug/pprof/mutex", contended.during(pprof.Handler("mutex")))
	mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
	mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
	mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	return mux
}

// contention enables block and mutex profiling only while a profile request (?seconds=N) is active,
// to avoid the overhead at other times.
type contention struct {
	mu     sync.Mutex
	active int
}

// during returns handle, with sampling on while it runs.
func (c *contention) during(handle http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c.change(1)
		defer c.change(-1)
		handle.ServeHTTP(w, r)
	})
}

func (c *contention) change(by int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.active += by
	if c.active > 0 {
		runtime.SetBlockProfileRate(blockRate)
		runtime.SetMutexProfileFraction(mutexRate)
		return
	}
	runtime.SetBlockProfileRate(0)
	runtime.SetMutexProfileFraction(0)
}
