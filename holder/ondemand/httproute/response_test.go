package httproute_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gorilla/websocket"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/holder/ondemand/httproute"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/internal/test/pipenet"
	"github.com/leasenode/leasenode/lease"
)

// These tests check what a shutdown or a fence does to responses in progress. A replica that shuts down waits for them
// for the drain timeout of 15 s, and then "cuts" them, which makes their connections fail. bubble.Test runs a test on a
// fake clock.

// service is two replicas on a network in memory, so that they can run on the fake clock.
type service struct {
	network  pipenet.Network
	replicas map[string]*ondemand.Replica[int]
	stop     map[string]func() error // returns the result of Serve
	client   *http.Client
}

const ownerHost, otherHost = "owner:80", "other:80"

// startService gives the key /k to ownerHost. The replicas echo a POST, and pass a GET to handler.
func startService(t *testing.T, handler http.HandlerFunc) *service {
	s := &service{
		replicas: map[string]*ondemand.Replica[int]{}, stop: map[string]func() error{},
	}
	store := newStore()
	transport := &http.Transport{DialContext: s.network.Dial}
	mux := http.NewServeMux()
	s.client = &http.Client{Transport: transport}
	mux.HandleFunc("POST /", echo)
	mux.HandleFunc("GET /", handler)
	for _, host := range []string{ownerHost, otherHost} {
		r := must(ondemand.New(store, ondemand.Config[int]{
			Address: "http://" + host,
			Holder:  holder.Config{Clock: lease.NewSystemClock()},
		}))
		// The first replica, ownerHost, acquires the key. The second only learns where it is.
		must(r.Resolve(t.Context(), "/k")).Done()
		router := must(httproute.New(r, httproute.Config{Transport: transport}))
		server := &http.Server{
			WriteTimeout: time.Minute,
			Handler:      router.Handler(func(r *http.Request) string { return r.URL.Path }, mux),
		}
		ctx, cancel := context.WithCancel(t.Context())
		served := make(chan error, 1)
		go func() {
			defer close(served)
			served <- router.Serve(ctx, server, must(s.network.Listen("tcp", host)))
		}()
		s.replicas[host] = r
		s.stop[host] = func() error {
			cancel()
			return <-served
		}
		t.Cleanup(func() { _ = s.stop[host]() })
	}
	time.Sleep(3 * time.Second) // until the replicas have found and probed each other
	require.Equal(t, 1, s.replicas[ownerHost].Metrics().Peers, "the probe succeeds")
	return s
}

func (s *service) openSocket(host string) *websocket.Conn {
	conn, response, err := (&websocket.Dialer{NetDialContext: s.network.Dial}).Dial("ws://"+host+"/k", nil)
	_ = must(response, err).Body.Close()
	return conn
}

// restart shuts down the replica at host, as a rolling restart would, but starts no replacement. Meanwhile it requests
// /k through the other replica every 200 ms for 16 s, which outlasts the drain timeout. It returns the duration of the
// slowest request.
func (s *service) restart(t *testing.T, host string) (longest time.Duration) {
	via := map[string]string{ownerHost: otherHost, otherHost: ownerHost}[host]
	var stopping sync.WaitGroup
	defer stopping.Wait()
	for i := range 80 {
		began := time.Now()
		response := must(s.client.Post("http://"+via+"/k", "", bytes.NewReader(make([]byte, 1e5))))
		require.Len(t, must(io.ReadAll(response.Body)), 1e5)
		require.NoError(t, response.Body.Close())
		longest = max(longest, time.Since(began))
		if i == 0 {
			stopping.Go(func() { assert.NoError(t, s.stop[host]()) })
		}
		time.Sleep(200 * time.Millisecond)
	}
	t.Log("longest request:", longest)
	return longest
}

// detachedSocket is a WebSocket echo handler that returns immediately. It leaves the connection to a goroutine that
// watches no context, and so does not notice when the key stops.
func detachedSocket(w http.ResponseWriter, r *http.Request) {
	conn := must(new(websocket.Upgrader).Upgrade(w, r, nil))
	go func() {
		defer conn.Close()
		for {
			if kind, message, err := conn.ReadMessage(); err != nil || conn.WriteMessage(kind, message) != nil {
				return
			}
		}
	}()
}

// flood returns a handler that writes until a flush fails. It keeps removing its write deadline, which must not let it
// escape a cut.
func flood(contentType string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", contentType)
		for c := http.NewResponseController(w); c.Flush() == nil; time.Sleep(50 * time.Millisecond) {
			_ = c.SetWriteDeadline(time.Time{})
			_, _ = w.Write(make([]byte, 32<<10))
		}
	}
}

// A client has an endless response open, and does not read it. Either the owner or the forwarding replica shuts
// down. That must end the response, and delay the key's other requests by less than a second.
func TestRestartCutsEndlessResponsesVisibly(t *testing.T) {
	for _, kind := range []string{"socket", "text/event-stream", "text/plain"} {
		for _, path := range []struct{ via, stopped string }{
			{via: ownerHost, stopped: ownerHost},
			{via: otherHost, stopped: ownerHost},
			{via: otherHost, stopped: otherHost},
		} {
			t.Run(fmt.Sprint(kind, path), func(t *testing.T) {
				bubble.Test(t, func(t *testing.T) {
					var s *service
					var stream io.ReadCloser // stalled until the restart is over
					if kind == "socket" {
						s = startService(t, detachedSocket)
						stream = s.openSocket(path.via).NetConn()
					} else {
						s = startService(t, flood(kind))
						stream = must(s.client.Get("http://" + path.via + "/k")).Body
					}
					defer stream.Close()
					time.Sleep(time.Second)
					require.Less(t, s.restart(t, path.stopped), time.Second)
					_, err := io.Copy(io.Discard, stream)
					// A WebSocket's connection just closes. An HTTP body must fail, or it would look complete.
					require.Equal(t, kind != "socket", err != nil)
				})
			})
		}
	}
}

func TestRestartCompletesFiniteResponses(t *testing.T) {
	for _, stopped := range []string{ownerHost, otherHost} {
		bubble.Test(t, func(t *testing.T) {
			s := startService(t, func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Content-Type", "text/event-stream")
				flush(w)
				time.Sleep(14 * time.Second) // just within the drain timeout
				fmt.Fprint(w, r.Context().Err())
			})
			response := must(s.client.Get("http://" + otherHost + "/k"))
			defer response.Body.Close()
			var body strings.Builder
			copied := make(chan error, 1)
			go func() {
				_, err := io.Copy(&body, response.Body)
				copied <- err
			}()
			require.Less(t, s.restart(t, stopped), time.Second)
			require.NoError(t, <-copied)
			require.Equal(t, "<nil>", body.String()) // the handler's context was not canceled
		})
	}
}

func TestForwardingLetsAHandlerExtendItsWriteTimeout(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := startService(t, func(w http.ResponseWriter, _ *http.Request) {
			_ = http.NewResponseController(w).SetWriteDeadline(time.Time{})
			time.Sleep(2 * time.Minute) // twice the servers' WriteTimeout
			must(w.Write(make([]byte, 1e6)))
		})
		response := must(s.client.Get("http://" + otherHost + "/k"))
		defer response.Body.Close()
		require.Len(t, must(io.ReadAll(response.Body)), 1e6)
	})
}

// An open WebSocket keeps its key in use after its handler has returned, and is closed at the instant of a fence.
func TestHijackedConnectionFollowsOwnership(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := startService(t, detachedSocket)
		conn := s.openSocket(otherHost)
		defer conn.Close()
		time.Sleep(6 * time.Minute) // more than IdleTimeout
		require.Zero(t, s.replicas[ownerHost].Metrics().Moves[ondemand.ReasonIdle])
		require.NoError(t, conn.WriteJSON(1))
		require.NoError(t, conn.ReadJSON(new(int)))
		fenced := time.Now()
		s.replicas[ownerHost].Holder().Close()
		require.Error(t, conn.ReadJSON(new(int)))
		require.Zero(t, time.Since(fenced))
	})
}

// The response to a HEAD is complete with its header, but this handler runs on until its connection closes. If the
// forwarding replica reused that connection, the second HEAD would hang.
func TestHeadOfAStreamBlocksNoOtherRequest(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := startService(t, func(w http.ResponseWriter, r *http.Request) {
			flush(w)
			<-r.Context().Done()
		})
		s.client.Timeout = time.Minute
		for range 2 {
			response, err := s.client.Head("http://" + otherHost + "/k")
			require.NoError(t, err)
			require.NoError(t, response.Body.Close())
			synctest.Wait()
		}
	})
}

// A stuck caller keeps a replica's shutdown from finishing. Requests that it forwards meanwhile must not be cut.
func TestSlowShutdownCompletesLateResponses(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := startService(t, func(w http.ResponseWriter, _ *http.Request) {
			flush(w)
			time.Sleep(time.Millisecond)
		})
		busy := must(s.replicas[otherHost].Resolve(t.Context(), "/busy"))
		defer busy.Done()
		go func() { _ = s.stop[otherHost]() }()
		time.Sleep(16 * time.Second) // more than the drain timeout
		response := must(s.client.Get("http://" + otherHost + "/k"))
		defer response.Body.Close()
		_, err := io.ReadAll(response.Body)
		require.NoError(t, err)
	})
}

// The handler reads exactly the length of the body, and never sees io.EOF. The router must not take the upload for
// incomplete and close the connection between the replicas, which the second request reuses.
func TestUploadReadWithoutEOFFailsNoOtherRequest(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := startService(t, func(w http.ResponseWriter, r *http.Request) {
			must(io.CopyN(io.Discard, r.Body, r.ContentLength-1))
			must(io.CopyN(io.Discard, r.Body, 1))
			flush(w)
		})
		for range 2 {
			body := bytes.NewReader(make([]byte, 1e5))
			request := must(http.NewRequestWithContext(t.Context(), "GET", "http://"+otherHost+"/k", body))
			response := must(s.client.Do(request))
			require.Empty(t, string(must(io.ReadAll(response.Body))))
			require.NoError(t, response.Body.Close())
		}
	})
}
