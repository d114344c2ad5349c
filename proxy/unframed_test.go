package proxy_test

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/proxy"
)

// The application's port closes before the connection of its response, as it can when the process is killed. A health
// check that noticed would cut any response.
func TestUnframedResponseIsCutIfTheApplicationHasDied(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		header         string
		dies, wantsCut bool
	}{
		"healthy":              {},
		"crashed":              {dies: true, wantsCut: true},
		"crashed, with length": {header: "Content-Length: 4\r\n", dies: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			address := listenPair(t, func(w http.ResponseWriter, r *http.Request) {
				conn, _, _ := http.NewResponseController(w).Hijack()
				defer conn.Close()
				fmt.Fprint(conn, "HTTP/1.0 200 OK\r\n"+tt.header+"\r\nrow\n")
				if tt.dies {
					_ = r.Context().Value(http.ServerContextKey).(*http.Server).Close()
				}
			}, (*proxy.Config).FindClosedPortOnlyForClients)[0]
			conn := must(net.Dial("tcp", address))
			defer conn.Close()
			fmt.Fprint(conn, "GET /t/k/ HTTP/1.1\r\nHost: a\r\n\r\n")
			response, err := http.ReadResponse(bufio.NewReader(conn), nil)
			var body []byte
			if err == nil {
				body, err = io.ReadAll(response.Body)
			}
			complete := err == nil && response.StatusCode == http.StatusOK
			require.Equal(t, tt.wantsCut, !complete, "%q, %v", body, err)
			if complete {
				require.Equal(t, "row\n", string(body))
			}
		})
	}
}
