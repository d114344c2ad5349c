package proxy_test

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// With 32 file descriptors, the proxy admits 14 requests at a time. Each of those takes a second ("wait?1s"),
// during which further requests are rejected, with or without a key. "200 r1" is a response from the application.
func TestRequestsLeaveDescriptorsForRenewals(t *testing.T) {
	simulate(t, func(s *service) {
		s.descriptors = 32
		r := s.start()
		var admitted []<-chan string
		for range 14 {
			admitted = append(admitted, r.begin("/t/a/wait?1s"))
		}
		require.Regexp(s, "^503 .*too many requests in progress.*was not executed", r.get("/t/a/"))
		require.Regexp(s, "^503 ", r.get("/public/"))
		for _, response := range admitted {
			require.Equal(s, "200 r1", <-response)
		}
		require.Equal(s, "200 r1", r.get("/t/a/"))
	})
}
