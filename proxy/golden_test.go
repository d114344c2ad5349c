package proxy_test

import (
	"fmt"
	"testing"

	"github.com/leasenode/leasenode/internal/test/golden"
)

// A proxy that expected another record would not start, or would name the tenants differently from its peers.
func TestGoldenNamingRecords(t *testing.T) {
	var text []byte
	for _, pattern := range []string{"/t/{key}/", "Session: {secret}", "main"} {
		simulate(t, func(s *service) {
			s.config.Keys = []string{pattern}
			s.config.Callback = map[string]string{"main": "/hook"}[pattern]
			s.start()
			for _, found := range s.records("replicas/tenants/naming") {
				text = fmt.Appendln(text, found.Record.Key, found.Record.Owner, found.Record.Attributes)
			}
		})
	}
	golden.Equal(t, "naming.txt", text)
}
