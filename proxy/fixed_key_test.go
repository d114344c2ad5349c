package proxy_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// startElection starts three replicas with a fixed key. The first is the leader.
func (s *service) startElection() []*replica {
	s.config.Keys, s.config.Keyless = []string{"main"}, nil
	leader := s.start()
	time.Sleep(time.Second)
	require.Equal(s, 1, leader.keys(), "it must lead without a request")
	return []*replica{leader, s.start(), s.start()}
}

func TestFixedKeyStaysWithItsLeaderWhileIdle(t *testing.T) {
	inEveryMode(t, func(s *service) {
		s.config.IdleTimeout = time.Second
		replicas := s.startElection()
		time.Sleep(time.Minute)
		for _, r := range replicas {
			require.True(s, r.ready(), r.name)
			require.Equal(s, "200 r1", r.get("/any/path"))
		}
		require.EqualValues(s, 1, s.records("tenants/main")[0].Record.Epoch)
	})
}

func TestFixedKeyFailsOverWithoutARequest(t *testing.T) {
	inEveryMode(t, func(s *service) {
		replicas := s.startElection()
		replicas[0].store.Partition()
		time.Sleep(s.config.TTL + time.Second)
		require.Equal(s, 1, replicas[1].keys()+replicas[2].keys())
	})
}

// With slow requests in progress at all times, there is no gap in which to move. A WebSocket or a subscription has to
// be cut, but must not take those requests with it.
func TestFixedKeyMovesWithoutFailingOverlappingRequests(t *testing.T) {
	for name, open := range map[string]func(*replica){
		"alone":        func(*replica) {},
		"WebSocket":    func(r *replica) { r.openSocket("/socket") },
		"subscription": func(r *replica) { r.begin("/answer?1h") },
	} {
		t.Run(name, func(t *testing.T) {
			inEveryMode(t, func(s *service) {
				replicas := s.startElection()
				leader, standby := replicas[0], replicas[1]
				open(leader)

				var clients sync.WaitGroup
				defer clients.Wait()
				running, stop := context.WithCancel(s.Context())
				defer stop()
				clients.Go(func() {
					for wakeup.Sleep(running, 310*time.Millisecond) {
						clients.Go(func() { assert.Contains(s, standby.get("/wait?3s"), "200 r") })
					}
				})
				require.Less(s, timed(func() { require.NoError(s, leader.stop()) }), maxShutdownTime)
			})
		})
	}
}

// Kubernetes does not wait for one pod to exit before it stops the next.
func TestFixedKeyRequestsThatAreHeldBackOutlastTheirStandby(t *testing.T) {
	inEveryMode(t, func(s *service) {
		replicas := s.startElection()
		leader, standby := replicas[0], replicas[1]
		leader.begin("/answer?1h")
		leader.signal()
		time.Sleep(11 * time.Second)
		leader.begin("/wait?1s")
		leader.begin("/wait?2s") // they overlap, so the leader holds requests back from 17 s to 22 s
		standby.signal()
		time.Sleep(6500 * time.Millisecond)
		require.Equal(s, "200 r3", standby.get("/"))
	})
}

// The application's own check, in [service.use], fails the test if two replicas serve at once.
func TestFixedKeySurvivesARollingDeployment(t *testing.T) {
	inEveryMode(t, func(s *service) {
		replicas := s.startElection()
		var mu sync.Mutex
		entries := slices.Clone(replicas) // of the load balancer
		leaders := map[string]bool{}

		var clients sync.WaitGroup
		running, stop := context.WithCancel(s.Context())
		for n := range 4 {
			clients.Go(func() {
				for ; wakeup.Sleep(running, 70*time.Millisecond); n++ {
					mu.Lock()
					via := entries[n%len(entries)]
					mu.Unlock()
					status, leader, _ := strings.Cut(via.get("/wait?200ms"), " ")
					assert.Equal(s, "200", status, leader)
					mu.Lock()
					leaders[leader] = true
					mu.Unlock()
				}
			})
		}
		for _, old := range replicas {
			successor := s.start()
			mu.Lock()
			entries = append(entries[1:], successor)
			mu.Unlock()
			require.NoError(s, old.stop())
		}
		stop()
		clients.Wait()
		require.Greater(s, len(leaders), 1)
	})
}

// echoUpgrade accepts any upgrade, and then echoes.
func echoUpgrade(w http.ResponseWriter, r *http.Request) {
	offered := strings.Join(r.Header.Values("Upgrade"), ",")
	if offered == "" {
		return
	}
	conn, buffer, _ := http.NewResponseController(w).Hijack()
	defer conn.Close()
	fmt.Fprintf(conn, "HTTP/1.1 101 OK\r\nConnection: Upgrade\r\nUpgrade: %s\r\n\r\n", offered)
	_, _ = io.Copy(conn, buffer)
}

// upgrade returns the protocol that the application has accepted, if any.
func (r *replica) upgrade(target, offer string) string {
	conn := r.send("GET " + target + " HTTP/1.1\nHost: a\nConnection: Upgrade\nUpgrade: " + offer + "\n\n")
	defer conn.Close()
	response, err := http.ReadResponse(bufio.NewReader(conn), nil)
	require.NoError(r.s, err)
	require.Less(r.s, response.StatusCode, 300)
	return response.Header.Get("Upgrade")
}

func TestFixedKeyPassesEveryUpgradeExceptToHTTP(t *testing.T) {
	simulate(t, func(s *service) {
		s.application = http.HandlerFunc(echoUpgrade)
		for _, r := range s.startElection() {
			for offer, want := range map[string]string{
				"DERP": "DERP", "WebSocket": "websocket", "a/1, h2c": "a/1", "h2c, a": "a", "a\nUpgrade: h2c": "a",
				"h2c": "", "H2": "", "HTTP/2.0": "", "TLS/1.2, HTTP/1.1": "", "h2\nUpgrade: h2c": "",
			} {
				require.Equal(s, want, r.upgrade("/", offer), offer)
			}
		}
	})
}

func TestOtherKeysPassOnlyWebSocketUpgrades(t *testing.T) {
	simulate(t, func(s *service) {
		s.application = http.HandlerFunc(echoUpgrade)
		r := s.start()
		require.Equal(s, "websocket", r.upgrade("/t/a/", "websocket"))
		require.Empty(s, r.upgrade("/t/a/", "DERP"))
	})
}
