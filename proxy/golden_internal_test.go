package proxy

import (
	"bytes"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/golden"
)

// The file has the header of a forwarded request, the signature of a probe, and a rejection without and with a hint.
func TestGoldenForwarding(t *testing.T) {
	const owner = "host-1234-ABCDEFGH"
	var wire bytes.Buffer
	out := httptest.NewRequest(http.MethodGet, "/", nil)
	r := relay{proxy: &proxy{Config: new(Config)}, request: &request{in: out, key: "a%20b"}, owner: new(url.URL), ownerName: owner}
	r.rewrite(&httputil.ProxyRequest{Out: out})
	require.NoError(t, out.Header.Write(&wire))
	fmt.Fprintln(&wire, sign("", owner))

	for _, hint := range []string{"", "a hint"} {
		response := httptest.NewRecorder()
		reject(&request{ResponseWriter: response, in: out}, hint)
		require.True(t, isRejection(response.Result()))
		fmt.Fprintln(&wire, response.Code)
		require.NoError(t, response.Header().Write(&wire))
	}
	golden.Equal(t, "forwarding.txt", bytes.ReplaceAll(wire.Bytes(), []byte("\r\n"), []byte("\n")))
}
