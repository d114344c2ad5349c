//go:build unix

package tenantdb

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/proxy/internal/objects"
)

// network has the directory of each address that a host can reach. The other addresses are down. It is safe for
// concurrent use, because replicas check their store in the background.
type network struct{ dirs *sync.Map }

// reaching returns a network on which the addresses lead to dir.
func reaching(dir string, addresses ...string) network {
	n := network{new(sync.Map)}
	for _, address := range addresses {
		n.set(address, dir)
	}
	return n
}

func (n network) set(address, dir string) { n.dirs.Store(address, dir) }

func (n network) dir(address string) string {
	value, _ := n.dirs.Load(address)
	dir, _ := value.(string)
	return dir
}

// denying is the directory of a server that rejects the credentials.
const denying = "denying"

var errDenied = errors.New("access denied")

// addressedStore is a bucket at an address.
type addressedStore struct {
	objects.Store
	service  *service
	network  network
	address  string
	afterPut func(name string) error // or nil
	latency  time.Duration           // of a Get

	hasLateListings bool
}

// at returns the service's bucket at an address.
func (s *service) at(n network, address string) *Store {
	return NewStore(addressedStore{service: s, network: n}.Through(objects.Server{URL: "http://" + address}), "notes")
}

func (a addressedStore) Location() string       { return "s3://bucket" }
func (a addressedStore) Server() objects.Server { return objects.Server{URL: "http://" + a.address} }
func (a addressedStore) Close()                 {}

func (a addressedStore) Through(server objects.Server) objects.Store {
	other := &addressedStore{service: a.service, network: a.network, address: strings.TrimPrefix(server.URL, "http://")}
	if dir := a.network.dir(other.address); dir != "" && dir != denying {
		other.Store = a.service.store(Location{dir, "notes"}).objects.Store
	}
	return other
}

func (a addressedStore) Get(ctx context.Context, name string, part objects.Range) ([]byte, error) {
	time.Sleep(a.latency)
	switch a.network.dir(a.address) {
	case "":
		return nil, objects.ErrUnavailable
	case denying:
		return nil, errDenied
	}
	return a.Store.Get(ctx, name, part)
}

func (a addressedStore) Lists(ctx context.Context, name string) (bool, error) {
	_, err := a.Get(ctx, name, objects.Range{Length: 1})
	if errors.Is(err, objects.ErrNotFound) {
		return false, nil
	}
	return err == nil && !a.hasLateListings, err
}

func (a addressedStore) Put(ctx context.Context, name string, content *io.SectionReader) error {
	if err := a.Store.Put(ctx, name, content); err != nil || a.afterPut == nil {
		return err
	}
	return a.afterPut(name)
}

func afterPut(store *Store, hook func(name string) error) *Store {
	store.remote.(*addressedStore).afterPut = hook
	return store
}

func (s *service) join(store *Store) error { return store.Join(s.t.Context(), s.cluster, s.clock) }

// answerAt joins as a proxy, and answers probes until the test ends.
func (s *service) answerAt(n network, address string) { s.answerWith(s.at(n, address)) }

func (s *service) answerWith(store *Store) {
	require.NoError(s.t, s.join(store))
	var answering sync.WaitGroup
	answering.Go(func() { store.answerProbes(s.t.Context(), "", slog.New(slog.DiscardHandler)) })
	s.t.Cleanup(answering.Wait)
}

// replicaAt starts a replica that answers no probes.
func (s *service) replicaAt(n network, address string) *replica {
	store := s.at(n, address)
	require.NoError(s.t, s.join(store))
	m, err := NewManager(Config{
		Store: store, TempDir: s.t.TempDir(), Retention: time.Hour, Timeout: s.patience,
		Metrics: NewMetrics(nil), Clock: s.clock, Log: slog.New(slog.DiscardHandler),
	})
	require.NoError(s.t, err)
	s.t.Cleanup(func() { require.NoError(s.t, m.Close()) })
	return &replica{service: s, Manager: m}
}

func (s *service) listed() string {
	p, err := readClusterSide(s.t.Context(), s.cluster, "notes")
	require.NoError(s.t, err)
	l, err := s.at(reaching(""), "any").readServers(s.t.Context(), s.cluster, p.record)
	require.NoError(s.t, err)
	return strings.ReplaceAll(l.String(), "http://", "")
}

func (s *service) adoptAt(n network, address string) Adoption {
	adoption, err := s.at(n, address).Adopt(s.t.Context(), administrator{s.cluster, func() {}},
		func(Adoption) error { return nil })
	require.NoError(s.t, err)
	return adoption
}

func requireNoProbes(t *testing.T, dirs ...string) {
	for _, dir := range dirs {
		left, _ := filepath.Glob(filepath.Join(dir, probeName("*")))
		require.Empty(t, left)
	}
}

// inBubble runs a test of a service that has a bucket at the address "old", which is not listed yet.
func inBubble(t *testing.T, test func(t *testing.T, s *service, n network)) {
	synctest.Test(t, func(t *testing.T) {
		s := newSerialService(t)
		n := reaching(s.dir, "old", "alias")
		require.NoError(t, s.bind(s.at(n, "old")))
		test(t, s, n)
	})
}

func TestCopyOnAnotherServerIsRejectedAndAnAliasIsNot(t *testing.T) {
	for _, hasProxy := range []bool{false, true} {
		inBubble(t, func(t *testing.T, s *service, n network) {
			require.NoError(t, s.join(s.at(n, "old")))
			n.set("new", s.copyStore())
			if hasProxy { // on another network
				proxy := s.at(reaching(s.dir, "old"), "old")
				proxy.remote.(*addressedStore).latency = time.Millisecond // so that an earlier answer is seen first
				s.answerWith(proxy)
				n.set("old", "")
			}

			for _, start := range []func(*Store) error{s.bind, s.join} {
				err := start(s.at(n, "new"))
				require.ErrorIs(t, err, ErrWrongStore)
				require.ErrorContains(t, err, "bound to the one at http://old, and http://new has a copy")
				require.ErrorContains(t, err, "leasenode database adopt notes --sqlite s3://bucket")
			}
			require.NoError(t, s.bind(s.at(n, "alias")))
			require.Equal(t, "old", s.listed(), "a command adds no address")
			require.NoError(t, s.join(s.at(n, "alias")))
			require.Equal(t, "old or alias", s.listed())
			require.ErrorIs(t, s.join(s.at(n, "new")), ErrWrongStore, "an earlier answer does not count")
			requireNoProbes(t, s.dir, n.dir("new"))

			tenants, err := s.at(n, "alias").survey(t.Context())
			require.NoError(t, err)
			require.Empty(t, tenants)
		})
	}
}

func TestProbeThatIsNotListedYetDoesNotCount(t *testing.T) {
	inBubble(t, func(t *testing.T, s *service, n network) {
		proxy := s.at(n, "old")
		proxy.remote.(*addressedStore).hasLateListings = true
		s.answerWith(proxy)
		require.ErrorIs(t, s.join(s.at(n, "alias")), ErrWrongStore)
	})
}

func TestDescriptionInTheDirectoryOfServersCounts(t *testing.T) {
	inBubble(t, func(t *testing.T, s *service, n network) {
		old := s.at(n, "old")
		require.NoError(t, s.join(old))
		id := old.ownServer().ID
		require.NoError(t, os.Mkdir(filepath.Join(s.dir, "servers"), 0o700))
		require.NoError(t, os.Rename(filepath.Join(s.dir, descriptionName(id)), filepath.Join(s.dir, "servers", id)))
		n.set("new", s.copyStore())
		require.ErrorContains(t, s.join(s.at(n, "new")), "has a copy")
		require.NoError(t, s.join(s.at(n, "alias")))
	})
}

func TestListedAddressCostsTheStoreNoRequest(t *testing.T) {
	inBubble(t, func(t *testing.T, s *service, n network) {
		require.NoError(t, s.join(s.at(n, "old")))
		store := s.at(n, "old")
		observed := &observedStore{Store: store.objects.Store}
		store.objects.Store = observed
		require.NoError(t, s.join(store))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.NoError(t, s.bind(s.at(n, "alias"))) // leaves a question that is closed
		store.answerProbes(ctx, "", slog.New(slog.DiscardHandler))
		require.Zero(t, observed.requests.Load())
	})
}

func TestAddressThatNobodyCanCheckIsNotAccepted(t *testing.T) {
	inBubble(t, func(t *testing.T, s *service, n network) {
		require.NoError(t, s.join(s.at(n, "old")))
		unrelated := newSerialService(t)
		require.NoError(t, unrelated.bind(unrelated.store(Location{unrelated.dir, "notes"})))

		for dir, want := range map[string]error{"": ErrUnprovenServer, denying: ErrWrongStore, unrelated.dir: ErrWrongStore} {
			n.set("old", dir)
			err := s.join(s.at(n, "alias"))
			require.ErrorIs(t, err, want)
			require.ErrorContains(t, err, "without proof that http://alias is the same server as http://old")
		}
		require.Equal(t, "old", s.listed())
		requireNoProbes(t, s.dir)

		n.set("old", "")
		adoption := s.adoptAt(n, "alias")
		require.Equal(t, "s3://bucket on http://old", adoption.Former())
		require.False(t, adoption.FormerStoreRead)
		require.NoError(t, s.join(s.at(n, "alias")))
		require.Equal(t, "alias", s.listed())
	})
}

func TestOneReachableAddressProvesAnAlias(t *testing.T) {
	inBubble(t, func(t *testing.T, s *service, n network) {
		n.set("third", s.dir)
		require.NoError(t, s.join(s.at(n, "old")))
		require.NoError(t, s.join(s.at(n, "alias")))
		n.set("old", "")
		require.NoError(t, s.join(s.at(n, "third")))
	})
}

// onHost returns the bucket at the loopback address of a host, where the directory dir is.
func (s *service) onHost(host, dir string) *Store {
	n := reaching(dir, "localhost")
	n.set("old", s.dir)
	store := s.at(n, "localhost")
	store.host = host
	return store
}

func TestLoopbackAddressCountsOnlyOnItsHost(t *testing.T) {
	inBubble(t, func(t *testing.T, s *service, n network) {
		require.NoError(t, s.join(s.onHost("a", s.dir)))
		require.NoError(t, s.join(s.onHost("b", s.dir)), "a gateway on each host, and no proxy runs")
		require.Equal(t, "localhost of the host a or localhost of the host b", s.listed())

		copied := s.copyStore()
		s.answerWith(s.onHost("a", s.dir))
		require.ErrorContains(t, s.join(s.onHost("c", copied)), "http://localhost of the host c has a copy")
		adoption, err := s.onHost("c", copied).Adopt(t.Context(), administrator{s.cluster, func() {}},
			func(Adoption) error { return nil })
		require.NoError(t, err)
		require.NotEmpty(t, adoption.FormerServer)
		require.False(t, adoption.FormerStoreRead, "the copy must not be compared with itself")
	})
}

func TestOtherAddressOutweighsTheLoopbackOfAnotherHost(t *testing.T) {
	inBubble(t, func(t *testing.T, s *service, n network) {
		require.NoError(t, s.join(s.at(n, "old")))
		require.NoError(t, s.join(s.onHost("a", s.dir)))
		copied := s.copyStore()
		for range 20 { // either could respond first
			require.ErrorContains(t, s.bind(s.onHost("b", copied)), "has a copy")
		}
	})
}

// The second proxy is listed while the first is between its check and the lock.
func TestOnlyOneOfTwoFirstServersIsListed(t *testing.T) {
	inBubble(t, func(t *testing.T, s *service, n network) {
		n.set("new", s.copyStore())
		joinOld := sync.OnceValue(func() error { return s.join(s.at(n, "old")) })
		require.ErrorIs(t, s.join(afterPut(s.at(n, "new"), func(string) error { return joinOld() })), ErrWrongStore)
		require.Equal(t, "old", s.listed())
	})
}

func TestProofDoesNotOutliveItsBinding(t *testing.T) {
	inBubble(t, func(t *testing.T, s *service, n network) {
		require.NoError(t, s.join(s.at(n, "old")))
		n.set("new", s.copyStore())
		late := afterPut(s.at(n, "alias"), func(name string) error {
			if strings.HasPrefix(name, descriptionName("")) {
				s.adoptAt(n, "new")
				require.NoError(t, s.join(s.at(n, "new")))
			}
			return nil
		})
		require.ErrorIs(t, s.join(late), ErrWrongStore)
		require.Equal(t, "new", s.listed())
	})
}

// Replication delivers some probes in time.
func TestEveryProbeMustBeSeen(t *testing.T) {
	inBubble(t, func(t *testing.T, s *service, n network) {
		s.answerAt(n, "old")
		n.set("new", s.copyStore())
		inTime := 2
		replicated := afterPut(s.at(n, "new"), func(name string) error {
			inTime--
			if inTime < 0 {
				return nil
			}
			require.NoError(t, os.MkdirAll(filepath.Join(s.dir, tenantsDir), 0o700))
			return os.Link(filepath.Join(n.dir("new"), name), filepath.Join(s.dir, name))
		})
		require.ErrorIs(t, s.bind(replicated), ErrWrongStore)
	})
}

func TestManyProcessesProveTheirAddressAtOnce(t *testing.T) {
	inBubble(t, func(t *testing.T, s *service, n network) {
		for range 3 {
			s.answerAt(n, "old")
		}
		elsewhere := reaching(s.dir, "alias")
		elsewhere.set("new", s.copyStore())
		var aliasErrs, copyErrs [3]error
		var starts sync.WaitGroup
		for i := range aliasErrs {
			starts.Go(func() { aliasErrs[i] = s.bind(s.at(elsewhere, "alias")) })
			starts.Go(func() { copyErrs[i] = s.bind(s.at(elsewhere, "new")) })
		}
		starts.Wait()
		for i := range aliasErrs {
			require.NoError(t, aliasErrs[i])
			require.ErrorContains(t, copyErrs[i], "has a copy")
		}
	})
}

func TestDeposedProxyVouchesForNoAddress(t *testing.T) {
	inBubble(t, func(t *testing.T, s *service, n network) {
		s.answerAt(n, "old")
		n.set("new", s.copyStore())
		s.adoptAt(n, "new")
		require.NoError(t, s.join(s.at(n, "new")))

		require.NoError(t, os.RemoveAll(s.dir)) // the former server now mirrors the adopted one
		require.NoError(t, os.CopyFS(s.dir, os.DirFS(n.dir("new"))))
		require.ErrorContains(t, s.bind(s.at(n, "old")), "has a copy")
	})
}

func TestClusterAloneCannotDirectRequestsToAnAddress(t *testing.T) {
	inBubble(t, func(t *testing.T, s *service, n network) {
		store := s.at(n, "old")
		require.NoError(t, s.join(store))
		n.set("recorded", s.dir)
		recorded := store.bound.servers
		recorded.Servers = nil
		recorded = recorded.with(s.at(n, "recorded").ownServer())
		misnamed := recorded
		misnamed.Servers = []listedServer{{ID: "../" + objects.Manifest}}

		for _, value := range []string{recorded.encode(), misnamed.encode(), "not a list"} {
			require.NoError(t, store.writePermanent(t.Context(), s.cluster, store.serversKey(), map[string]string{serversAttribute: value}))
			require.ErrorContains(t, s.bind(s.at(n, "alias")), "lacks the description")
		}

		s.adoptAt(n, "alias")
		require.NoError(t, s.join(s.at(n, "alias")), "an adoption also replaces a list that cannot be read")
	})
}

func TestFailureToStoreAProbeIsNoVerdict(t *testing.T) {
	inBubble(t, func(t *testing.T, s *service, n network) {
		require.NoError(t, s.join(s.at(n, "old")))
		readOnly := afterPut(s.at(n, "alias"), func(string) error { return errDenied })
		require.ErrorIs(t, s.bind(readOnly), errDenied)
		require.ErrorIs(t, s.adopt(readOnly), errDenied)

		floors, err := readOnly.ReadFloors(t.Context(), s.cluster)
		require.NoError(t, err)
		require.Equal(t, "http://old", floors.OtherServer)
		floors, err = s.at(n, "old").ReadFloors(t.Context(), s.cluster)
		require.NoError(t, err)
		require.Empty(t, floors.OtherServer)
	})
}

func TestAdoptionOfACopyOnAnotherServerComparesAndDeposes(t *testing.T) {
	inBubble(t, func(t *testing.T, s *service, n network) {
		former := s.replicaAt(n, "old")
		o := former.start(acme).write("a")
		n.set("new", s.copyStore())
		o.write("b")

		adoption := s.adoptAt(n, "new")
		require.False(t, adoption.AlreadyBound)
		require.Equal(t, "http://new", adoption.Server)
		require.Equal(t, []string{acme}, adoption.Behind)
		require.True(t, adoption.KeepsEpochs)
		require.Empty(t, adoption.NotMarked)
		require.ErrorIs(t, context.Cause(former.Context()), ErrWrongStore)
		_, err := s.export(time.Time{})
		require.ErrorContains(t, err, "to s3://bucket on http://new")
		require.True(t, s.adoptAt(n, "new").AlreadyBound)

		require.ErrorIs(t, s.join(s.at(n, "old")), ErrWrongStore, "even as the first")
		require.Equal(t, "a", s.replicaAt(n, "new").start(acme).notes())
		require.Equal(t, "new", s.listed())
	})
}

func TestAdoptionOnAnotherServerComparesAgainAndCanBeRepeated(t *testing.T) {
	inBubble(t, func(t *testing.T, s *service, n network) {
		o := s.replicaAt(n, "old").start(acme).write("a")
		n.set("new", s.copyStore())
		_, err := s.at(n, "new").Adopt(t.Context(), administrator{s.cluster, func() {}}, func(Adoption) error {
			o.write("b")
			return nil
		})
		require.ErrorContains(t, err, "s3://bucket on http://old has gained data meanwhile")

		n.set("new", s.copyStore())
		adoption := s.adoptAt(n, "new")
		require.True(t, adoption.FormerStoreRead)
		require.Empty(t, adoption.Behind)
		require.Equal(t, "ab", s.replicaAt(n, "new").start(acme).notes())
	})
}

// As for a rehearsal of a recovery.
func TestRestoredClusterAdoptsACopyWhileTheOriginalIsInUse(t *testing.T) {
	inBubble(t, func(t *testing.T, s *service, n network) {
		o := s.replicaAt(n, "old").start(acme).write("a")
		n.set("new", s.copyStore())
		copied, restored := s.at(n, "new"), leasetest.NewMemory(s.clock)
		for _, key := range []string{BindingKey("notes"), copied.serversKey()} {
			saved, err := s.cluster.Get(t.Context(), lease.GetRequest{Key: key})
			require.NoError(t, err)
			require.NoError(t, s.at(n, "old").writePermanent(t.Context(), restored, key, maps.Clone(saved.Record.Attributes)))
		}

		adoption, err := copied.Adopt(t.Context(), administrator{restored, func() {}}, func(Adoption) error {
			o.write("b")
			return nil
		})
		require.NoError(t, err)
		require.Contains(t, adoption.NotMarked, "may still use it")
		require.NoError(t, copied.Join(t.Context(), restored, s.clock))
		require.Equal(t, "abc", o.write("c").notes())
	})
}

func TestAdoptionListsAnAliasForProxiesThatCannotProveIt(t *testing.T) {
	inBubble(t, func(t *testing.T, s *service, n network) {
		running := s.replicaAt(n, "old")
		require.True(t, s.adoptAt(n, "alias").AlreadyBound)
		require.NoError(t, s.join(s.at(reaching(s.dir, "alias"), "alias")))
		require.Equal(t, "a", running.start(acme).write("a").notes())
	})
}

func TestListOfServersIsBounded(t *testing.T) {
	for _, lengths := range [][]int{{5}, {300}, {1, 1, 1, 1, 1, 1, 300, 2, 40, 300}} {
		var l serverList
		for i := range 2 * maxServers {
			newest := listedServer{ID: fmt.Sprint(i), Name: strings.Repeat("&", lengths[i%len(lengths)]), Host: "h"}
			l = l.with(newest)
			require.True(t, l.has(newest))
			require.LessOrEqual(t, len(l.Servers), maxServers)
			require.Less(t, len(l.encode()), lease.MaxAttributeBytes-100)
		}
	}
}

func TestNoDatabaseOpensUntilANewProofArrives(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica()
		r.lacksProof.Store(true)
		_, err := r.Open(t.Context(), r.acquire(acme))
		require.ErrorIs(t, err, objects.ErrUnavailable)
		require.ErrorContains(t, err, "no proof yet")

		began := time.Now()
		time.AfterFunc(r.config.Timeout/2, func() { r.lacksProof.Store(false) })
		r.start(acme + "2").write("a").stop()
		require.GreaterOrEqual(t, time.Since(began), r.config.Timeout/2)
	})
}
