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
	simulate(t, func(s *service) {
		s.config.Keys = []string{"Cookie: sid={secret}", "Session: {secret}", "?sid={secret}"}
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
		seen += fmt.Sprint(a.log.String(), b.log.String(), a.get(":81/metrics"), s.records(""))
		require.NotRegexp(s, "top.{1,3}secret", seen)

		require.NotContains(s, a.getWith("/key", "Session", secretName), "secret")
		require.Len(s, s.records("tenants/"), 2, "the name is not a key of the same tenant")
	})
}

func TestSecretKeyExcludesDatabasesAndCallbacks(t *testing.T) {
	c := proxy.DefaultConfig()
	c.Keys, c.SQLite, c.Callback = []string{"Session: {secret}"}, t.TempDir(), "/hook"
	err := proxy.Run(t.Context(), nil, c)
	require.Regexp(t, `sqlite is .* omitted with \{secret\}, because`, err)
	require.Regexp(t, `callback is .* omitted with \{secret\}, because`, err)
}

func TestHeaderKeyStartsAfterAMoveWithoutARequest(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Keys = []string{"Tenant: {key}"}
		s.config.Callback = "/hook"
		a := s.start()
		require.Equal(s, "200 r1", a.getWith("/", "Tenant", "acme"))
		started := make(chan string, 1)
		s.start().handle("start", func(_ http.ResponseWriter, r *http.Request) { started <- r.Header.Get("Leasenode-Key") })
		require.NoError(s, a.stop())
		require.Equal(s, "acme", <-started)
		require.Len(s, s.records("tenants/acme"), 1)
	})
}

func TestResponseCreatesNoName(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Keys = []string{"Tenant: {key}"}
		a := s.start()
		a.handle("name", func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Tenant", "acme") })
		require.Equal(s, "200 r1", a.get("/public/name"))
		require.Empty(s, s.records("tenants/"))
		require.Contains(s, a.log.String(), "write {secret}")
		require.NotContains(s, a.log.String(), "acme")
	})
}

func TestNamingOfAServiceCannotChange(t *testing.T) {
	plain, hashed := []string{"/t/{key}/"}, []string{"/t/{secret}/"}
	for _, keys := range [][2][]string{{plain, hashed}, {hashed, plain}, {plain, {"main"}}} {
		simulate(t, func(s *service) {
			s.config.Keys, s.config.Keyless = keys[0], nil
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
			lease.AcquireRequest{Key: "replicas/tenants/naming", Owner: "{secret}", TTL: time.Second})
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
		s.config.Keys = []string{"Session: {secret}"}
		slow := s.launch(1, cluster)
		time.Sleep(4100 * time.Millisecond) // it has read that there is no record
		s.config.Keys = plain
		first := s.start()
		time.Sleep(15 * time.Second)
		require.ErrorContains(s, slow.stop(), "rename")
		require.True(s, first.ready())
	})
}
