package node

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
)

func TestHTTPHandlerPanicStopsTheNode(t *testing.T) {
	exited := make(chan error, 1)
	n := &Node{deps: Deps{Logger: hclog.NewNullLogger(), Exit: func(err error) { exited <- err }}}
	server := httptest.NewServer(n.httpServer("http", http.HandlerFunc(func(http.ResponseWriter, *http.Request) { panic("a bug") })).Handler)
	if response, err := server.Client().Get(server.URL); err == nil {
		response.Body.Close()
		t.Errorf("GET = %s, want no response", response.Status)
	}
	server.Close()
	close(exited)
	if err := <-exited; err == nil || !strings.Contains(err.Error(), "a bug") {
		t.Errorf("the node exited with %v, want the panic", err)
	}
}
