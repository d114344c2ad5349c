package connlimit_test

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/connlimit"
)

// A proxy needs that connection to shed a request, or to respond to a peer.
func TestProxyAcceptsAConnectionWhenItHasAllTheRequestsItAllows(t *testing.T) {
	limits := connlimit.NewProxy(connlimit.ProxyConfig{Descriptors: 32, Logger: hclog.NewNullLogger()})
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	}))
	server.Listener = limits.Clients.Limit(server.Listener)
	server.Config.ConnState = connlimit.TrackRequests
	server.Start()
	t.Cleanup(server.Close)

	for range limits.Requests + 1 {
		stream, err := server.Client().Get(server.URL)
		require.NoError(t, err)
		t.Cleanup(func() { _ = stream.Body.Close() })
	}
}
