package main

import (
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

func TestLibraryLogOmitsAStrayBody(t *testing.T) {
	var logged logtest.Buffer
	defer log.SetOutput(log.Writer())
	log.SetOutput(withoutBodies{&logged})
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		conn, _, _ := http.NewResponseController(w).Hijack()
		defer conn.Close()
		fmt.Fprint(conn, "HTTP/1.1 204 No Content\r\n\r\nsecret")
	}))
	defer server.Close()
	// A connection is kept only if the transport has seen its write succeed in time, so one request may not be enough.
	polltest.Eventually(t, waitTimeout, "net/http logs the stray data", func() bool {
		if response, err := server.Client().Get(server.URL); err == nil {
			_ = response.Body.Close()
		}
		return strings.Contains(logged.String(), "Unsolicited")
	})
	require.NotContains(t, logged.String(), "secret")
}
