package proxy_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
)

// A relay to the metrics port connects from loopback, and can name it in the Host header.
func TestProfilesAreServedOnlyOnTheirOwnPort(t *testing.T) {
	simulate(t, func(s *service) {
		s.logsInfo = true
		r := s.start()
		assert.Regexp(s, `profiles are available" url=http://.*/debug/pprof/`, r.log.String())
		assert.NotContains(s, r.log.String(), `msg="serving`, "scripts wait for a message that begins with this word")
		for _, c := range []struct{ port, host, profile, want string }{
			{":83", "localhost:8081", "goroutine?debug=1", "200 "},
			{":83", "127.0.0.1:8081", "heap?debug=1", "200 "},
			{":83", "[::1]:8081", "", "200 "},
			{":83", "localhost", "cmdline", "404 "},
			{":83", "rebound.example:8081", "goroutine", "403 "},
			{":83", "localhost.example", "", "403 "},
			{":81", "127.0.0.1:8081", "goroutine?debug=1", `404 .*"profiles are available"`},
		} {
			request := r.request(c.port + "/debug/pprof/" + c.profile)
			request.Host = c.host
			assert.Regexp(s, "^"+c.want, s.do(request), "%+v", c)
		}
	})
}
