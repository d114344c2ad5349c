package main

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/polltest"
)

func TestResponseDoesNotWaitForTheRestOfAnUpload(t *testing.T) {
	program := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Connection", "close") // or this server would read the body first
		http.Error(w, "too large", http.StatusRequestEntityTooLarge)
	}))
	defer program.Close()
	launcher := httptest.NewServer(forwardTo(program.Listener.Addr().String()))
	defer launcher.Close()

	conn, err := net.Dial("tcp", launcher.Listener.Addr().String())
	require.NoError(t, err)
	defer conn.Close()
	require.NoError(t, conn.SetDeadline(time.Now().Add(polltest.Limit())))
	// The proxy sends every streamed body with "Connection: close".
	_, err = fmt.Fprint(conn, "POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nx\r\n")
	require.NoError(t, err)

	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	require.NoError(t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	require.Equal(t, "too large\n", string(body))
}
