package proxy_test

import (
	"fmt"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// startDenying starts a replica whose action "deny" responds 401 after 100 ms.
func (s *service) startDenying() *replica {
	r := s.start()
	r.handle("deny", func(w http.ResponseWriter, _ *http.Request) {
		time.Sleep(100 * time.Millisecond)
		w.WriteHeader(http.StatusUnauthorized)
	})
	return r
}

// held counts the leases of the keys that begin with prefix.
func (s *service) held(prefix string) (n int) {
	for _, result := range s.records("tenants/" + prefix) {
		if result.Remaining > 0 {
			n++
		}
	}
	return n
}

// The replica is full of idle tenants, which have moved there and have had no request since.
func TestInventedKeysDisplaceOnlyEachOther(t *testing.T) {
	inEveryMode(t, func(s *service) {
		const capacity, spare = 20, 2
		s.config.MaxKeys = capacity
		s.config.NoBalance = new(true)
		a := s.start()
		for i := range capacity {
			a.get(fmt.Sprint("/t/real", i))
		}
		b := s.startDenying()
		require.NoError(s, a.stop())
		b.handle("start", func(w http.ResponseWriter, r *http.Request) {
			if r.Header.Get("Leasenode-Key") == "refused" {
				w.WriteHeader(http.StatusUnauthorized)
			}
		})
		require.Contains(s, b.get("/t/refused/deny"), "401")

		var flood sync.WaitGroup
		for i := range 2 * capacity {
			flood.Go(func() {
				assert.Equal(s, "401 r2", b.get(fmt.Sprint("/t/junk", i, "/deny")))
				assert.LessOrEqual(s, s.held(""), capacity+spare)
			})
		}
		flood.Wait()
		require.Equal(s, capacity, s.held("real"))

		require.Equal(s, "200 r2", b.get("/t/new/"))
		time.Sleep(10 * time.Second)
		require.Equal(s, []int{capacity - 1, 1, 0}, []int{s.held("real"), s.held("new"), s.held("junk")})
	})
}

func TestInventedKeyStopsWithinSeconds(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.startDenying()
		a.handle("fail", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusInternalServerError) })
		a.handle("grpc", func(w http.ResponseWriter, r *http.Request) { w.Header().Set("Grpc-Status", r.URL.RawQuery) })
		for _, target := range []string{
			"junk1/deny", "junk2/fail", "junk3/grpc?16",
			"real1/deny", "real1/", "real2/", "real2/deny", "real3/grpc?0",
		} {
			a.get("/t/" + target)
		}
		preflight := a.request("/t/junk4/")
		preflight.Method = http.MethodOptions
		s.do(preflight)
		impatient := a.send("GET /t/junk5/wait?1h HTTP/1.1\nHost: a\n\n")
		slow := a.begin("/t/real4/wait?20s")
		require.NoError(s, impatient.Close())
		require.Equal(s, 5, s.held("junk"))

		time.Sleep(6 * time.Second)
		require.Zero(s, s.held("junk"))
		require.Equal(s, "200 r1", <-slow)
		time.Sleep(10 * time.Second)
		require.Equal(s, 4, s.held("real"))
	})
}

func TestInventedKeyIsNotApprovedByAMove(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.ShutdownDelay = 0
		a := s.startDenying()
		a.get("/t/junk/deny")
		b := s.start()
		require.NoError(s, a.stop())
		require.Equal(s, 1, b.keys())
		time.Sleep(6 * time.Second)
		require.Zero(s, b.keys())
	})
}

func TestSlowStartIsKeptForTheClientsRetry(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Callback = "/hook"
		a := s.start()
		a.handle("start", func(http.ResponseWriter, *http.Request) { time.Sleep(40 * time.Second) })
		require.Contains(s, a.get("/t/large/"), "503")
		time.Sleep(30 * time.Second)
		require.Equal(s, "200 r1", a.get("/t/large/"))
	})
}
