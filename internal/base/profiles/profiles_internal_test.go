package profiles

import (
	"net/http"
	"net/http/httptest"
	"runtime"
	"strings"
	"testing"
)

// mutexFraction returns the mutex profile rate, or 0 if profiling is off.
func mutexFraction() int { return runtime.SetMutexProfileFraction(-1) }

// Sampling of blocked goroutines and mutexes has a cost, so it must be on only while a profile request is active.
func TestContentionIsSampledOnlyDuringRequests(t *testing.T) {
	var c contention
	// profile serves a profile request, whose handler calls during.
	profile := func(during func()) {
		handler := c.during(http.HandlerFunc(func(http.ResponseWriter, *http.Request) { during() }))
		handler.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/", nil))
	}
	profile(func() {
		profile(func() {}) // a second request begins and ends
		if mutexFraction() == 0 {
			t.Error("sampling stopped while a request was still active")
		}

		// Block on a channel, so that this test appears in the block profile.
		ping := make(chan struct{})
		go func() { ping <- struct{}{} }()
		for range 1000 { // only some are sampled
			go func() { ping <- struct{}{} }()
			<-ping
		}
		<-ping
	})
	if n := mutexFraction(); n != 0 {
		t.Errorf("mutex profile fraction after the requests = %d, want 0", n)
	}
	handler := Handler()
	result := httptest.NewRecorder()
	handler.ServeHTTP(result, httptest.NewRequest(http.MethodGet, "/debug/pprof/block?debug=1", nil))
	if !strings.Contains(result.Body.String(), "TestContentionIsSampledOnlyDuringRequests") {
		t.Errorf("no wait for a channel was sampled:\n%s", result.Body)
	}
}

// The test polls the sampling rate until a request for a profile of 1 s returns. It must have been on at some point.
func TestContentionProfilesEnableSampling(t *testing.T) {
	handler := Handler()
	for _, name := range []string{"block", "mutex"} {
		served := make(chan int)
		go func() {
			result := httptest.NewRecorder()
			handler.ServeHTTP(result, httptest.NewRequest(http.MethodGet, "/debug/pprof/"+name+"?seconds=1", nil))
			served <- result.Code
		}()
		sampled := false
		for code := 0; code == 0; {
			select {
			case code = <-served:
				if code != http.StatusOK || !sampled {
					t.Errorf("%s: status %d, sampled %v, want 200 and true", name, code, sampled)
				}
			default:
				sampled = sampled || mutexFraction() > 0
				runtime.Gosched()
			}
		}
	}
}
