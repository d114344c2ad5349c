package proxy

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestProfilesAreServedOnlyOnLoopback(t *testing.T) {
	handler := new(proxy).metricsHandler()
	for _, tt := range []struct {
		caller, host, profile string
		want                  int
	}{
		{"127.0.0.1:1", "localhost:8081", "goroutine", http.StatusOK},
		{"127.0.0.1:1", "127.0.0.1:8081", "heap", http.StatusOK},
		{"[::1]:1", "[::1]:8081", "", http.StatusOK},
		{"127.0.0.1:1", "localhost", "cmdline", http.StatusNotFound},
		{"192.0.2.1:1", "192.0.2.2:8081", "goroutine", http.StatusForbidden},
		{"192.0.2.1:1", "localhost:8081", "profile", http.StatusForbidden},
		{"127.0.0.1:1", "rebound.example:8081", "goroutine", http.StatusForbidden},
		{"127.0.0.1:1", "localhost.example", "", http.StatusForbidden},
	} {
		r := httptest.NewRequest(http.MethodGet, "/debug/pprof/"+tt.profile, nil)
		r.RemoteAddr, r.Host = tt.caller, tt.host
		response := httptest.NewRecorder()
		handler.ServeHTTP(response, r)
		assert.Equal(t, tt.want, response.Code, "%+v", tt)
	}
}
