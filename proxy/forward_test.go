package proxy_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// startPair returns the owner of the key k, and a peer.
func (s *service) startPair() (owner, other *replica) {
	owner, other = s.start(), s.start()
	require.Equal(s, "200 r1", owner.get("/t/k/"))
	return owner, other
}

func (r *replica) post(target, body string) *http.Request {
	request, err := http.NewRequestWithContext(r.s.Context(), http.MethodPost, "http://"+r.name+target, strings.NewReader(body))
	require.NoError(r.s, err)
	return request
}

// claim gives key to an owner that publishes address, and never renews its lease.
func (s *service) claim(key, address string, ttl time.Duration) {
	s.claimAs("stranger", key, address, ttl)
}

func (s *service) claimAs(owner, key, address string, ttl time.Duration) {
	_, err := s.memory.Acquire(s.Context(), lease.AcquireRequest{
		Key:        "tenants/" + key,
		Owner:      owner,
		TTL:        ttl,
		Attributes: map[string]string{ondemand.AddressAttribute: address},
	})
	require.NoError(s, err)
}

// impersonate serves the new connections to address.
func (s *service) impersonate(address string, h http.HandlerFunc) {
	listener, _ := s.Listen("tcp", address)
	server := &http.Server{Handler: h, DisableGeneralOptionsHandler: true}
	s.tasks.Go(func() { _ = server.Serve(listener) })
	context.AfterFunc(s.Context(), func() { _ = server.Close() })
}

func countBody(w http.ResponseWriter, r *http.Request) {
	n, err := io.Copy(io.Discard, r.Body)
	fmt.Fprint(w, n, err, " ")
}

// The key stops on r1 while r2 still has that address in its cache. The next owner is r2 itself, or r3.
func TestBodySurvivesAChangeOfOwner(t *testing.T) {
	for _, size := range []int{1, 64 << 10, 1 << 20} {
		for _, length := range []int{size, -1} {
			for nextOwner := range 2 {
				simulate(t, func(s *service) {
					s.config.IdleTimeout = 100 * time.Millisecond
					former := s.start()
					others := []*replica{s.start(), s.start()}
					former.get("/t/k/")
					require.Equal(s, "200 r1", others[0].get("/t/k/"))
					time.Sleep(200 * time.Millisecond)
					next := others[nextOwner]
					next.handle("count", countBody)
					if nextOwner > 0 {
						next.begin("/t/k/wait?1s")
					}
					request := others[0].post("/t/k/count", strings.Repeat("x", size))
					request.ContentLength = int64(length)
					require.Equal(s, fmt.Sprintf("200 %d <nil> %s", size, next.name), s.do(request))
				})
			}
		}
	}
}

// Either hop loses a reused connection after the request has arrived. net/http would send such a request again.
func TestExecutedRequestIsNotReplayed(t *testing.T) {
	for _, key := range []string{"k", "remote"} {
		for _, body := range []string{"", "text"} {
			simulate(t, func(s *service) {
				a := s.start()
				var executed atomic.Int64
				crash := func(_ http.ResponseWriter, r *http.Request) {
					if r.Method == http.MethodPost {
						executed.Add(1)
						panic(http.ErrAbortHandler)
					}
				}
				a.handle("crash", crash)
				s.impersonate("owner:80", crash)
				s.claim("remote", "http://owner:80", time.Hour)
				require.Contains(s, a.get("/t/"+key+"/"), "200")
				request := a.post("/t/"+key+"/crash", body)
				request.Header.Set("Idempotency-Key", "1")
				require.Regexp(s, "^502", s.do(request))
				require.EqualValues(s, 1, executed.Load())
			})
		}
	}
}

// If the application saw the header, it could copy it into its calls to other tenants. If it could set the header, its
// 421 would pass for a rejection, and the request would run twice.
func TestForwardingHeaderIsHiddenFromTheApplication(t *testing.T) {
	simulate(t, func(s *service) {
		owner, other := s.startPair()
		owner.handle("reject", func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Leasenode-Forwarded", "rejected")
			w.WriteHeader(http.StatusMisdirectedRequest)
			fmt.Fprint(w, r.Header["Leasenode-Forwarded"])
		})
		require.Equal(s, "421 []r1", other.get("/t/k/reject"))
	})
}

func TestForgedHeaderNeitherServesNorForwards(t *testing.T) {
	simulate(t, func(s *service) {
		owner, other := s.startPair()
		for _, via := range []*replica{owner, other} {
			for _, key := range []string{"k", "free"} {
				request := via.request("/t/" + key + "/")
				request.Header.Set("Leasenode-Forwarded", "guess "+key)
				require.Equal(s, "421 ", s.do(request))
			}
		}
	})
}

func TestKeyMismatchFailsImmediately(t *testing.T) {
	simulate(t, func(s *service) {
		s.start().get("/t/k/")
		s.config.Keys = []string{"/t/x/{key}/"}
		b := s.start()
		require.Less(s, timed(func() { require.Regexp(s, "^503 .*same --key", b.get("/t/x/k/")) }), time.Second)
	})
}

func TestUnusableOwnerIsUnavailable(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.start()
		// The address is missing, is this replica's under either name, refuses connections, or has another scheme.
		for i, address := range []string{"", "http://r1:80", "http://r1", "http://gone:80", "https://r1:82", "file:///etc"} {
			s.claim(fmt.Sprint(i), address, time.Hour)
			require.Regexp(s, "^503", s.do(a.post(fmt.Sprintf("/t/%d/", i), "text")), address)
		}
	})
}

func TestProxyRejectsAnAddressThatPeersCannotReach(t *testing.T) {
	for _, address := range []string{":80", "0.0.0.0:80", "[::]:80"} {
		simulate(t, func(s *service) {
			s.config.Advertise = address
			a := s.launch(1, leasetest.NewFaulty(s.memory))
			<-a.exited
			require.Equal(s, lease.CodeInvalid, lease.CodeOf(a.err))
		})
	}
}

// The test plays an owner whose lease ends after ttl, at the address of a replica that remains a peer.
func TestForwardingGivesUpOnlyOnASilentFormerOwner(t *testing.T) {
	for name, test := range map[string]struct {
		ttl, headerAfter, bodyAfter time.Duration
		want                        string
	}{
		"hung":               {10 * time.Second, 20 * time.Second, 0, "^502"},
		"slow":               {time.Hour, time.Minute, time.Minute, "^200 ok"},
		"response in flight": {10 * time.Second, 13 * time.Second, 4 * time.Second, "^200 ok"},
		"hung in the body":   {10 * time.Second, 0, time.Minute, "^failed"},
	} {
		simulate(t, func(s *service) {
			s.start()
			s.impersonate("r1:80", func(w http.ResponseWriter, r *http.Request) {
				if r.Method == http.MethodOptions {
					fmt.Fprint(w, `{"serial": 1}`)
					return
				}
				wakeup.Sleep(r.Context(), test.headerAfter)
				w.(http.Flusher).Flush()
				wakeup.Sleep(r.Context(), test.bodyAfter)
				fmt.Fprint(w, "ok")
			})
			members, err := s.memory.List(s.Context(), lease.ListRequest{Prefix: ondemand.MemberPrefix, Selection: lease.HeldOnly})
			require.NoError(s, err)
			b := s.start()
			s.claimAs(members.Results[0].Record.Owner, "k", "http://r1:80", test.ttl)
			require.Regexp(s, test.want, b.get("/t/k/"), name)
		})
	}
}

// The client neither sends nor reads anything after its header. Its key must still move when the drain ends.
func TestStalledClientCannotKeepAKey(t *testing.T) {
	for _, text := range []string{
		"POST /t/k/count HTTP/1.1\nContent-Length: 100000",
		"POST /t/k/count HTTP/1.1\nContent-Length: 100000\nExpect: 100-continue",
		"POST /t/k/count HTTP/1.1\nTransfer-Encoding: chunked",
		"GET /t/k/download HTTP/1.1",
		"GET /t/k/socket HTTP/1.1\nConnection: Upgrade\nUpgrade: websocket",
	} {
		simulate(t, func(s *service) {
			s.config.ClientTimeout = time.Hour
			owner, other := s.startPair()
			owner.handle("count", countBody)
			owner.handle("download", download)
			for _, via := range []*replica{owner, other} {
				via.send(text + "\nHost: a\n\n")
			}
			require.Less(s, timed(func() { require.NoError(s, owner.stop(), text) }), maxShutdownTime, text)
			require.Equal(s, "200 r2", other.get("/t/k/"), text)
		})
	}
}

// The application responds without reading the upload, which the client never sends.
func TestStalledUploadIsDisconnectedAfterAnEarlyResponse(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.start()
		conn := a.send("POST /t/k/wait?1s HTTP/1.1\nHost: a\nContent-Length: 100000\n\n")
		require.NoError(s, conn.SetReadDeadline(time.Now().Add(time.Minute)))
		response, err := io.ReadAll(conn)
		require.NoError(s, err)
		require.Contains(s, string(response), " 200 ")
	})
}

// A WebSocket keeps its key in use, and is closed at a fence, or when the replica that forwards it shuts down.
func TestWebSocketFollowsOwnership(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.IdleTimeout = 5 * time.Second
		owner, other := s.startPair()
		leaving := s.start()
		_, fenced := other.openSocket("/t/k/socket")
		_, left := leaving.openSocket("/t/k/socket")
		require.Less(s, timed(func() { require.NoError(s, leaving.stop()) }), s.config.ShutdownDelay+3*time.Second)
		<-left
		synctest.Wait()
		require.EqualValues(s, 1, owner.open.Load())
		owner.store.Partition()
		require.Less(s, timed(func() { <-fenced }), s.config.TTL)
	})
}

func TestWebSocketKeepsDataSentAheadOfTheUpgrade(t *testing.T) {
	simulate(t, func(s *service) {
		_, other := s.startPair()
		conn := other.send("GET /t/k/socket HTTP/1.1\nHost: a\nConnection: Upgrade\nUpgrade: websocket\n\nearly")
		require.NoError(s, conn.SetReadDeadline(time.Now().Add(time.Second)))
		received, _ := io.ReadAll(conn)
		require.Contains(s, string(received), "\r\n\r\nearly")
	})
}

// The response to HEAD is complete with its header, but the handler runs until its connection closes.
func TestHeadOfAStreamBlocksNoOtherRequest(t *testing.T) {
	simulate(t, func(s *service) {
		_, other := s.startPair()
		request := other.request("/t/k/answer?1m")
		request.Method = http.MethodHead
		for range 2 {
			require.Less(s, timed(func() { require.Equal(s, "200 ", s.do(request)) }), 2*time.Second)
		}
	})
}

func TestOwnerWaitIsMeasured(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.start()
		s.claim("k", "", 3*time.Second)
		a.get("/t/k/wait?1m")
		metrics := a.get(":81/metrics")
		require.Contains(s, metrics, `leasenode_proxy_owner_wait_seconds_bucket{le="2.048"} 0`)
		require.Contains(s, metrics, `leasenode_proxy_owner_wait_seconds_bucket{le="4.096"} 1`)
	})
}

// The proxy is paused beyond its lease, so no timer has cut the requests that it has already admitted.
func TestInputIsWithheldAfterAPause(t *testing.T) {
	for _, test := range []struct{ header, input string }{
		{"POST /t/k/sink HTTP/1.1\nTransfer-Encoding: chunked\nExpect: 100-continue", "1\r\nx\r\n"},
		{"GET /t/k/sink HTTP/1.1\nConnection: Upgrade\nUpgrade: websocket", "x"},
	} {
		simulate(t, func(s *service) {
			clock := &pausedClock{Clock: s.clock}
			s.clock = clock
			a := s.start()
			a.handle("sink", func(w http.ResponseWriter, r *http.Request) {
				assert.Equal(s, http.MethodGet, r.Method)
				conn, _, _ := http.NewResponseController(w).Hijack()
				defer conn.Close()
				fmt.Fprint(conn, "HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
				received, _ := io.ReadAll(conn)
				assert.Empty(s, received)
				panic(http.ErrAbortHandler)
			})
			conn := a.send(test.header + "\nHost: a\n\n")
			time.Sleep(17 * time.Millisecond) // the proxy is blocked in writing its 1xx response
			a.store.Partition()
			clock.pause.Store(int64(time.Hour))
			s.tasks.Go(func() { fmt.Fprint(conn, test.input) })
			response, _ := io.ReadAll(conn)
			require.Contains(s, string(response), "HTTP/1.1 10")
		})
	}
}

func TestPartlyConsumedBodyIsNotSentAgain(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.start()
		s.claim("k", "http://owner:80", time.Second)
		s.impersonate("owner:80", func(w http.ResponseWriter, r *http.Request) {
			_, _ = r.Body.Read(make([]byte, 1))
			w.Header().Set("Leasenode-Forwarded", "rejected")
			w.WriteHeader(http.StatusMisdirectedRequest)
		})
		request := a.post("/t/k/", "text")
		request.ContentLength = -1
		require.Regexp(s, "^503", s.do(request))
	})
}

func TestFailedUpgradeMayHaveBeenExecuted(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.start()
		a.handle("other", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusSwitchingProtocols) })
		request := a.request("/t/k/other")
		request.Header = http.Header{"Connection": {"Upgrade"}, "Upgrade": {"websocket"}}
		require.Regexp(s, "^502", s.do(request))
	})
}

// The owner is frozen, so it neither renews its lease nor closes the connection.
func TestWebSocketEndsWhenItsOwnerIsReplaced(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.start()
		s.claim("k", "http://owner:80", 3*time.Second)
		s.impersonate("owner:80", a.ServeHTTP)
		conn, closed := a.openSocket("/t/k/socket")
		require.NoError(s, conn.SetReadDeadline(time.Now().Add(time.Minute)))
		require.InDelta(s, 4, timed(func() { <-closed }).Seconds(), 1)
	})
}
