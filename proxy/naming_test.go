package proxy_test

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/proxy"
)

// secretName is the output of: echo sha256-$(printf %s 'top/secret' | sha256sum | cut -c-32)
const secretName = "sha256-9c6a513716b6f9939f867d8a35e268c8"

// getWith is get with a header.
func (r *replica) getWith(target, name, value string) string {
	request := r.request(target)
	request.Header.Set(name, value)
	return r.s.do(request)
}

// records returns the cluster's records under a prefix.
func (s *service) records(prefix string) []lease.Result {
	page, err := s.memory.List(s.Context(), lease.ListRequest{Prefix: prefix, PageSize: lease.MaxPageSize})
	require.NoError(s, err)
	return page.Results
}

func TestSecretKeyHasOneNameAndReachesOnlyTheApplication(t *testing.T) {
	inEveryMode(t, func(s *service) {
		s.config.Keys = []string{"Cookie: sid={key}", "Session: {key}", "?sid={key}"}
		a, b := s.start(), s.start()
		a.handle("login", func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Set-Cookie", "sid=top%2fsecret")
			w.Header().Set("Session", r.URL.RawQuery)
		})
		a.handle("key", func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, r.Header.Get("Leasenode-Key"), " ") })
		a.handle("abort", func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
		require.Equal(s, "200 r1", a.get("/public/login"))
		var seen string
		for _, via := range []*replica{a, b} {
			require.Equal(s, "200 top%2Fsecret r1", via.getWith("/key", "Cookie", "sid=top%2Fsecret"))
			require.Equal(s, "200 top%2Fsecret r1", via.getWith("/key", "Session", "top/secret"))
			require.Equal(s, "200 top%2Fsecret r1", via.get("/key?sid=top/secret"))
			seen += via.get("/abort?sid=top/secret") + via.getWith("/?sid=other", "Cookie", "sid=top/secret")
		}
		require.Len(s, s.records("tenants/"), 1)
		require.Len(s, s.records("tenants/"+secretName), 1)

		seen += a.get("/public/login?other")
		require.Contains(s, a.log.String(), secretName)
		require.Contains(s, a.log.String(), "key_not_placed")
		require.NotContains(s, fmt.Sprint(seen, a.log.String(), b.log.String(), a.get(":81/metrics"), s.records("")), "secret")

		require.NotContains(s, a.getWith("/key", "Session", secretName), "secret")
		require.Len(s, s.records("tenants/"), 2, "the name is not a key of the same tenant")
	})
}

// The key moves twice. The second replica gets no request for it, so its application never hears of it.
func TestSecretKeyIsInTheCallbacksAfterAMove(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Keys = []string{"Session: {key}"}
		s.config.Callback = "/hook"
		events := make(chan string, 100)
		start := func() *replica {
			r := s.start()
			for _, action := range []string{"start", "use", "stop"} {
				r.handle(action, func(_ http.ResponseWriter, request *http.Request) {
					time.Sleep(100 * time.Millisecond)
					events <- r.name + " " + action + " " + request.Header.Get("Leasenode-Key")
				})
			}
			return r
		}
		a := start()
		require.Equal(s, "200 r1", a.getWith("/use", "Session", "k"))
		b := start()
		require.NoError(s, a.stop())
		require.Equal(s, 1, b.keys())
		c := start()
		require.NoError(s, b.stop())
		require.Equal(s, "200 r3", c.getWith("/use", "Session", "k"))
		require.NoError(s, c.stop())
		for _, want := range []string{"r1 start k", "r1 use k", "r1 stop k", "r3 start k", "r3 use k", "r3 stop k"} {
			require.Equal(s, want, <-events)
		}
		require.Empty(s, events)
	})
}

func TestSecretKeyCanBeRefusedOrFailToStart(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Keys = []string{"Session: {key}"}
		s.config.Callback = "/hook"
		a := s.start()
		a.handle("start", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusGone) })
		a.handle("stop", func(http.ResponseWriter, *http.Request) { s.Error("a key that has not started was stopped") })
		for i := range 10 {
			require.Contains(s, a.getWith("/", "Session", fmt.Sprint(i/2)), "410 leasenode proxy")
		}
		require.Contains(s, a.get(":81/metrics"), "leasenode_replica_accepting 1")

		a.handlers.Delete("stop")
		a.handle("start", func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
		require.Regexp(s, "^503 .*failed to start", a.getWith("/", "Session", "top/secret"))
		require.Len(s, s.records("replicas/tenants/quarantine/"+secretName), 1)
		require.NotContains(s, a.log.String(), "secret")
	})
}

func TestNamingOfAServiceCannotChange(t *testing.T) {
	plain, hashed := []string{"/t/{key}/"}, []string{"/t/{key}/", "Cookie: sid={key}"}
	for _, keys := range [][2][]string{{plain, hashed}, {hashed, plain}} {
		simulate(t, func(s *service) {
			s.config.Keys = keys[0]
			a := s.start()
			s.config.Keys = keys[1]
			requireRefusal := func() {
				r := s.launch(1, leasetest.NewFaulty(s.memory))
				time.Sleep(time.Second)
				require.ErrorContains(s, r.stop(), "--key would rename the tenants")
			}
			requireRefusal()
			require.NoError(s, a.stop())
			requireRefusal()
		})
	}
}

func TestNamingThatIsReplacedStopsTheProxy(t *testing.T) {
	simulate(t, func(s *service) {
		a := s.start()
		time.Sleep(time.Minute)
		_, err := s.memory.Acquire(s.Context(),
			lease.AcquireRequest{Key: "replicas/tenants/naming", Owner: "hashed", TTL: time.Second})
		require.NoError(s, err)
		time.Sleep(10 * time.Second)
		require.ErrorContains(s, a.stop(), "--key would rename the tenants")
	})
}

func TestNamingIsDecidedOnceOnASlowCluster(t *testing.T) {
	simulate(t, func(s *service) {
		cluster := leasetest.NewFaulty(s.memory)
		cluster.FailAll(leasetest.Get, leasetest.Fault{DelayAfter: 4 * time.Second})
		plain := s.config.Keys
		s.config.Keys = []string{"Session: {key}"}
		slow := s.launch(1, cluster)
		time.Sleep(4100 * time.Millisecond) // it has read that there is no record
		s.config.Keys = plain
		first := s.start()
		time.Sleep(15 * time.Second)
		require.ErrorContains(s, slow.stop(), "rename")
		require.True(s, first.ready())
	})
}

// An access policy can allow "leasenode forget" for the tenants, but nothing under replicas/.
func TestLeaseKeyIsFoundWithoutAccessToTheNaming(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Keys = []string{"Session: {key}"}
		require.Equal(s, "200 r1", s.start().getWith("/", "Session", "top/secret"))
		cluster := leasetest.NewFaulty(s.memory)
		cluster.FailNext(leasetest.Get, leasetest.Fault{Err: &lease.ForbiddenError{}}) // the naming is read first
		key, err := proxy.LeaseKey(s.Context(), cluster, "tenants/top%2Fsecret")
		require.NoError(s, err)
		require.Equal(s, "tenants/"+secretName, key)
	})
}
