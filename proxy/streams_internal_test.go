package proxy

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/polltest"
)

// endlessBody counts the bytes that are read from it.
type endlessBody struct{ read *atomic.Int64 }

func (b endlessBody) Read(p []byte) (int, error) {
	b.read.Add(int64(len(p)))
	return len(p), nil
}

// All streams of a connection but one have an upload that nobody reads. The last must still be able to send a body.
func TestUnreadUploadsBlockNoOtherStream(t *testing.T) {
	p := &proxy{Config: &Config{Log: slog.New(slog.DiscardHandler)}, admission: &admission{window: maxWindow}}
	var h2c http.Protocols
	h2c.SetUnencryptedHTTP2(true)
	server := httptest.NewUnstartedServer(nil)
	server.Config = p.newServer("", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/unread" {
			<-r.Context().Done()
			return
		}
		body, _ := io.ReadAll(r.Body)
		_, _ = w.Write(body)
	}))
	server.Config.Protocols = &h2c
	server.Start()
	defer server.Close()

	var uploads sync.WaitGroup
	defer uploads.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), polltest.Limit())
	defer cancel()
	conn, err := (&http.Transport{Protocols: &h2c}).NewClientConn(ctx, "http", server.Listener.Addr().String())
	require.NoError(t, err)
	defer conn.Close()
	post := func(path string, body io.Reader) (string, error) {
		r, _ := http.NewRequestWithContext(ctx, http.MethodPost, server.URL+path, body)
		response, err := conn.RoundTrip(r)
		if err != nil {
			return "", err
		}
		defer response.Body.Close()
		var echo bytes.Buffer
		_, err = echo.ReadFrom(response.Body)
		return echo.String(), err
	}
	_, err = post("/", nil) // waits for the server's settings
	require.NoError(t, err)

	var read atomic.Int64
	for range maxStreams - 1 {
		uploads.Go(func() { _, _ = post("/unread", endlessBody{&read}) })
	}
	polltest.Eventually(t, polltest.Limit(), "every upload has filled its window", func() bool {
		return read.Load() > (maxStreams-1)*maxWindow
	})
	body := strings.Repeat("x", 2*maxWindow)
	echo, err := post("/", strings.NewReader(body))
	require.NoError(t, err)
	require.True(t, echo == body)
}
