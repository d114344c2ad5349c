package objects

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestBucketIsNamedInThePathOrTheHost(t *testing.T) {
	requested := make(chan string, 1)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requested <- r.Host + r.URL.Path
		w.Header().Set("ETag", `"tag"`)
	}))
	defer server.Close()
	t.Setenv("AWS_ENDPOINT_URL", "http://s3.test")
	t.Setenv("AWS_ACCESS_KEY_ID", "id")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "secret")
	t.Setenv("AWS_REGION", "test")
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")

	for style, want := range map[string]string{"": "s3.test/bucket/p/a", "path": "s3.test/bucket/p/a", "virtual": "bucket.s3.test/p/a"} {
		t.Setenv(addressingVariable, style)
		s, err := openBucket(t.Context(), "s3://bucket/p")
		require.NoError(t, err)
		transport := s.(*bucket).transport
		transport.Proxy = nil
		transport.DialContext = func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, server.Listener.Addr().String())
		}
		require.NoError(t, s.Put(t.Context(), "a", io.NewSectionReader(strings.NewReader("x"), 0, 1)))
		require.Equal(t, want, <-requested)
		s.Close()
	}

	t.Setenv(addressingVariable, "host")
	_, err := openBucket(t.Context(), "s3://bucket/p")
	require.ErrorContains(t, err, addressingVariable)
}
