package httproute_test

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/holder/ondemand/httproute"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
)

// A replica forwards a request to the owner of its key. It must wait for the response for as long as the owner's lease
// lasts. After that, it must give up once the former owner has been silent for 5 s.
//
// The test plays the owner. It never renews the lease, so the lease ends after ttl. It sends the header of its response
// after headerAfter, and the body after another bodyAfter.
//
// want is the status and the body that the client gets. "200 " is a response whose body was cut off.
func TestForwardingGivesUpOnlyOnASilentFormerOwner(t *testing.T) {
	for name, test := range map[string]struct {
		ttl, headerAfter, bodyAfter time.Duration
		want                        string
	}{
		"hung": {
			ttl: 10 * time.Second, headerAfter: 20 * time.Second, bodyAfter: 0,
			want: "502 Bad Gateway\n",
		},
		"slow": {
			ttl: time.Hour, headerAfter: 5 * time.Minute, bodyAfter: 5 * time.Minute,
			want: "200 ok",
		},
		"response in flight": {
			ttl: 10 * time.Second, headerAfter: 13 * time.Second, bodyAfter: 4 * time.Second,
			want: "200 ok",
		},
		"hung in the body": {
			ttl: 10 * time.Second, headerAfter: 0, bodyAfter: time.Minute,
			want: "200 ",
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				store := newStore()
				must(store.Acquire(t.Context(), lease.AcquireRequest{
					Key:        "k",
					Owner:      "owner",
					TTL:        test.ttl,
					Attributes: map[string]string{ondemand.AddressAttribute: "http://owner:80"},
				}))

				r := must(ondemand.New(store, ondemand.Config[int]{Address: "http://other:80"}))
				// peer serves nothing, but keeps the owner's address listed as a member of the service. A former
				// owner that is not a member counts as lost, and may be silent for only 1 s.
				peer := must(ondemand.New(store, ondemand.Config[int]{Address: "http://owner:80"}))
				defer func() { require.NoError(t, peer.Shutdown(t.Context())) }()

				// Send a request to r, which forwards it into a pipe.
				conn, owner := net.Pipe()
				transport := &http.Transport{DialContext: func(context.Context, string, string) (net.Conn, error) {
					return conn, nil
				}}
				router := must(httproute.New(r, httproute.Config{Transport: transport}))
				keyOf := func(*http.Request) string { return "k" }
				handler := router.Handler(keyOf, http.NotFoundHandler())
				r.SetProbe(nil) // probes of the owner's address would use up the only connection
				result := make(chan string, 1)
				go func() {
					response := httptest.NewRecorder()
					handler.ServeHTTP(response, httptest.NewRequestWithContext(t.Context(), "GET", "/", nil))
					result <- fmt.Sprint(response.Code, " ", response.Body)
				}()

				// Respond as the owner.
				must(http.ReadRequest(bufio.NewReader(owner)))
				time.Sleep(test.headerAfter)
				fmt.Fprint(owner, "HTTP/1.0 200 OK\r\n\r\n")
				time.Sleep(test.bodyAfter)
				fmt.Fprint(owner, "ok")
				require.NoError(t, owner.Close())
				require.NoError(t, r.Shutdown(t.Context()))
				require.Equal(t, test.want, <-result)
			})
		})
	}
}
