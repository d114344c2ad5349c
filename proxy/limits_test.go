package proxy_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/net/http2"
)

const tooManyRequests = "^503 .*too many requests in progress.*was not executed"

// fill begins requests until one is shed, and returns how many were not. They last for a minute.
func (r *replica) fill(path func(i int) string) int {
	for i := range 100 {
		select {
		case response := <-r.begin(path(i) + "wait?1m"):
			require.Regexp(r.s, tooManyRequests, response)
			return i
		default:
		}
	}
	require.Fail(r.s, "no request was shed")
	return 0
}

func always(path string) func(int) string { return func(int) string { return path } }

func inventedKey(i int) string { return fmt.Sprint("/t/invented", i, "/") }

// startWithKeys starts a replica that has served the keys a, b and c.
func (s *service) startWithKeys() *replica {
	r := s.start()
	for _, key := range []string{"a", "b", "c"} {
		require.Equal(s, "200 "+r.name, r.get("/t/"+key+"/"))
	}
	return r
}

func (s *service) newHTTP2Client() *http.Client {
	transport := &http.Transport{DialContext: s.dialBuffered, Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	return &http.Client{Transport: transport}
}

// bufferedConn has a send buffer, as a socket does. An HTTP/2 client holds a mutex while it writes, so a write that
// blocked would stop the fake clock.
type bufferedConn struct {
	net.Conn
	writes chan []byte
}

func (c bufferedConn) Write(p []byte) (int, error) {
	c.writes <- bytes.Clone(p)
	return len(p), nil
}

func (s *service) dialBuffered(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := s.Dial(ctx, network, address)
	if err != nil {
		return nil, err
	}
	writes := make(chan []byte, 4096)
	s.tasks.Go(func() {
		defer conn.Close()
		for {
			select {
			case p := <-writes:
				_, _ = conn.Write(p)
			case <-s.Context().Done():
				return
			}
		}
	})
	return bufferedConn{conn, writes}, nil
}

// With 64 file descriptors, the proxy has 24 places for requests.
func TestKeyTakesOnlyAShareOfTheFreePlaces(t *testing.T) {
	simulate(t, func(s *service) {
		s.descriptors = 64
		r := s.startWithKeys()
		for range 2 {
			require.Equal(s, 18, r.fill(always("/t/a/")))
			require.Equal(s, 5, r.fill(always("/t/b/")))
			require.Equal(s, 1, r.fill(always("/t/c/")))
			require.Regexp(s, tooManyRequests, r.get("/public/"))
			time.Sleep(time.Minute)
		}
	})
}

func TestNewKeysTakeOneShareOfThePlacesTogether(t *testing.T) {
	simulate(t, func(s *service) {
		s.descriptors = 64
		r := s.startWithKeys()
		require.Equal(s, 20, r.fill(inventedKey)) // 5/6 of 24
		require.Equal(s, "200 r1", r.get("/t/a/"))
	})
}

func TestConnectionTakesALargerShareOfThePlacesThanAKey(t *testing.T) {
	simulate(t, func(s *service) {
		s.descriptors = 64
		http1 := s.client
		r := s.startWithKeys()
		s.client = s.newHTTP2Client()
		require.Equal(s, 18, r.fill(always("/t/a/")))
		require.Equal(s, 3, r.fill(always("/t/b/")))

		response, err := http1.Do(r.request("/t/b/"))
		require.NoError(s, err)
		defer response.Body.Close()
		require.Equal(s, http.StatusOK, response.StatusCode)
	})
}

// Requests get half of the memory, and one key three quarters of that: 1,536 KiB. A small request counts as 96 KiB.
func TestPlacesCountMemory(t *testing.T) {
	simulate(t, func(s *service) {
		s.machine.Memory = 4 << 20
		r := s.startWithKeys()
		require.Equal(s, 16, r.fill(always("/t/a/")))
		time.Sleep(time.Minute)
		require.Equal(s, 12, r.fill(always("/t/a/"+strings.Repeat("x", 32<<10)+"/")))
		time.Sleep(time.Minute)

		const stalled = "POST /t/a/ HTTP/1.1\nHost: a\nContent-Length: 65536\n\n"
		for range 10 {
			r.send(stalled)
		}
		time.Sleep(time.Second)
		var response []byte
		took := timed(func() { response, _ = io.ReadAll(r.send(stalled)) })
		require.Contains(s, string(response), " 503 ")
		require.Less(s, took, 5*time.Second, "a request without a place must not keep its connection")
		require.Equal(s, "200 r1", r.get("/t/b/"))
	})
}

// slowRound gives a proxy the CPU time for 160 requests a second.
const slowRound = 50 * time.Millisecond

func TestOverloadShedsOnlyTheFlood(t *testing.T) {
	long := strings.Repeat("x", 3000) // makes a request expensive, but compresses well
	for name, c := range map[string]struct {
		path             func(int) string
		served, rejected int // the statuses that the flood gets
	}{
		"one key":       {always("/t/a/" + long), 200, 503},
		"invented keys": {inventedKey, 200, 503},
		"no key":        {always("/" + long), 400, 400},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(s *service) {
				s.machine.Round = slowRound
				r := s.startWithKeys()
				s.client = s.newHTTP2Client() // a load balancer's single connection
				require.Equal(s, "200 r1", r.get("/t/b/"))

				var flood sync.WaitGroup
				statuses := make([]int, 240)
				for i := range statuses {
					flood.Go(func() { statuses[i] = r.statusOf(c.path(i)) })
				}
				time.Sleep(time.Second)
				took := timed(func() { require.Equal(s, "200 r1", r.get("/t/b/")) })
				require.LessOrEqual(s, took, 5*slowRound)
				probe := r.request("")
				probe.Method, probe.URL.Opaque = http.MethodOptions, "*"
				require.LessOrEqual(s, timed(func() { require.Equal(s, "200 ", s.do(probe)) }), 2*slowRound)
				require.Positive(s, timed(flood.Wait), "the flood did not have to wait")
				require.Contains(s, statuses, c.served)
				require.Contains(s, statuses, c.rejected)
			})
		})
	}
}

// statusOf sends a request, and checks the headers if it is shed.
func (r *replica) statusOf(target string) int {
	response, err := r.s.client.Do(r.request(target))
	if !assert.NoError(r.s, err) {
		return 0
	}
	defer response.Body.Close()
	if response.StatusCode == http.StatusServiceUnavailable {
		assert.Equal(r.s, "1", response.Header.Get("Retry-After"))
		assert.Contains(r.s, response.Header.Get("Proxy-Status"), `details="overloaded"`)
	}
	return response.StatusCode
}

func TestLongPollsAreNotOverload(t *testing.T) {
	simulate(t, func(s *service) {
		s.machine.Round = slowRound
		r := s.start()
		var polls []<-chan string
		for range 100 {
			polls = append(polls, r.begin("/t/a/wait?5s"))
		}
		time.Sleep(2 * time.Second)
		require.Zero(s, timed(func() { r.get("/t/a/") }))
		for _, response := range polls {
			require.Equal(s, "200 r1", <-response)
		}
	})
}

// HTTP/2 frames without a payload.
const (
	settingsFrame = "\x00\x00\x00\x04\x00\x00\x00\x00\x00"
	unknownFrame  = "\x00\x00\x00\xff\x00\x00\x00\x00\x00"
	invalidFrame  = "\xff\xff\xff\x00\x00\x00\x00\x00\x00"
)

// Each transfer would take no time on the fake clock, unless it waited for rounds.
func TestPacingCoversWorkOutsideOfAdmission(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.NoBalance = new(true)
		fast := s.startWithKeys()
		s.machine.Round = slowRound
		slow := s.start()
		time.Sleep(5 * time.Second) // the replicas meet
		for _, r := range []*replica{fast, slow} {
			r.handle("download", func(w http.ResponseWriter, _ *http.Request) {
				// Without a length, a timer would flush the response, and stop the fake clock by waiting for a mutex.
				w.Header().Set("Content-Length", fmt.Sprint(2<<20))
				_, _ = w.Write(make([]byte, 2<<20))
			})
		}
		for name, transfer := range map[string]func(){
			"response":         func() { slow.get("/public/download") },
			"relayed response": func() { slow.get("/t/a/download") },
			"starts": func() { // for requests that another replica has admitted
				var requests sync.WaitGroup
				for i := range 20 {
					requests.Go(func() { fast.get(inventedKey(i)) })
				}
				time.Sleep(3 * slowRound)
				assert.LessOrEqual(s, slow.keys(), 5)
				requests.Wait()
			},
			"connections": func() {
				for range 50 {
					slow.send("")
				}
				_, _ = io.ReadAll(slow.send("malformed\n\n"))
			},
			"pipelined requests": func() {
				conn := slow.send("")
				requests := strings.Repeat("OPTIONS * HTTP/1.1\r\nHost: a\r\n\r\n", 400)
				s.tasks.Go(func() { _, _ = io.WriteString(conn, requests+"malformed\r\n\r\n") })
				_, _ = io.ReadAll(conn)
			},
			"reads": func() {
				conn := slow.send("")
				_, _ = io.WriteString(conn, http2.ClientPreface+settingsFrame)
				s.tasks.Go(func() { _, _ = io.WriteString(conn, strings.Repeat(unknownFrame, 400)+invalidFrame) })
				for framer := http2.NewFramer(nil, conn); ; {
					frame, err := framer.ReadFrame()
					require.NoError(s, err)
					if frame.Header().Type == http2.FrameGoAway {
						return
					}
				}
			},
		} {
			require.Greater(s, timed(transfer), 3*slowRound, name)
		}
	})
}

// The junk leaves each connection less than one read a second, which is less than the client and the probes need.
func TestJunkDelaysNeitherRequestsNorProbes(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.NoBalance = new(true)
		s.machine.Round = 900 * time.Millisecond
		slow := s.startWithKeys()
		s.machine.Round = 0
		peer := s.start()
		time.Sleep(5 * time.Second) // the replicas meet
		junk := []byte(strings.Repeat(unknownFrame, 200))
		for range 500 {
			s.tasks.Go(func() {
				conn := slow.send("")
				_, _ = io.WriteString(conn, http2.ClientPreface+settingsFrame)
				s.tasks.Go(func() { _, _ = io.Copy(io.Discard, conn) })
				_, _ = conn.Write(junk)
			})
		}
		for range 250 {
			took := timed(func() { require.Equal(s, "200 r1", slow.get("/t/a/")) })
			require.LessOrEqual(s, took, 2*time.Second)
			require.True(s, slow.ready() && peer.ready())
			time.Sleep(time.Second / 2)
		}
	})
}

func TestBacklogOfConnectionsIsNoFault(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.NoBalance = new(true)
		s.machine.Round = time.Second / 2
		slow := s.startWithKeys()
		s.machine.Round = 0
		connected := s.start()
		time.Sleep(5 * time.Second)
		for range 400 { // it accepts 8 a second
			s.tasks.Go(func() {
				if conn, err := s.Dial(s.Context(), "tcp", "r1:80"); err == nil {
					_ = conn.Close()
				}
			})
		}
		time.Sleep(time.Second / 2)
		connected.begin("/t/a/wait?1m") // must not take the connection of the probes
		peer := s.start()
		for range 60 {
			time.Sleep(time.Second)
			require.True(s, slow.ready() && peer.ready())
		}
		require.Contains(s, peer.log.String(), "unreachable")
		require.NotContains(s, connected.log.String(), "unreachable")
		require.Equal(s, 3, slow.keys())
	})
}

func TestInventedKeysShareTheirPlacesEvenIfRepeated(t *testing.T) {
	simulate(t, func(s *service) {
		s.descriptors = 64
		r := s.startWithKeys()
		for i := range 60 {
			r.begin(inventedKey(i/2) + "wait?1m")
		}
		require.Equal(s, "200 r1", r.get("/t/a/"))
	})
}

func TestBusyNewKeyLeavesPlacesForOtherNewKeys(t *testing.T) {
	simulate(t, func(s *service) {
		s.descriptors = 256
		r := s.start()
		for len(r.begin("/t/busy/wait?1m")) == 0 { // until it is shed
		}
		require.Equal(s, "200 r1", r.get("/t/other/"))
	})
}
