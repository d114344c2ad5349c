package peer

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/memdir"
)

// witnessRig is a cluster of three whose n1 gets reported as rolled back, and restarts.
type witnessRig struct {
	t          *testing.T
	n1, n2, n3 *Port
	up         sync.Map // the ports that n1 can dial, by name
}

func newWitnessRig(t *testing.T) *witnessRig {
	r := &witnessRig{t: t}
	r.n1, r.n2, r.n3 = offlinePort(t, memdir.New(t), "n1"), offlinePort(t, memdir.New(t), "n2"), offlinePort(t, memdir.New(t), "n3")
	m := InitialMembership(tableOf(r.n1, r.n2, r.n3))
	require.NoError(t, errors.Join(r.n1.SetMembership(m), r.n2.SetMembership(m), r.n3.SetMembership(m)))
	return r
}

// report makes n1 hear from witness, or from a copy of it, that it was rolled back.
func (r *witnessRig) report(witness *Port) *RolledBackError {
	h := witness.newHandshake(PurposeProbe)
	h.LastStarts = claimLaterStart("n1", 99)
	var rolledBack *RolledBackError
	require.ErrorAs(r.t, r.n1.acceptHandshake(h), &rolledBack)
	return rolledBack
}

// restart starts n1 again. The channel gets the result of its Contact, which is nil when it may vote.
func (r *witnessRig) restart() <-chan error {
	require.NoError(r.t, r.n1.Close())
	n1 := offlinePort(r.t, dirOf(r.n1), "n1")
	n1.cfg.AddrOf = func(name string) (string, bool) { return name, true }
	n1.cfg.Dial = func(_ context.Context, name string) (net.Conn, error) {
		port, ok := r.up.Load(name)
		if !ok {
			return nil, errors.New("connection refused")
		}
		client, server := net.Pipe()
		port.(*Port).wg.Go(func() { port.(*Port).serveConn(server) })
		return socketLikePipe{client}, nil
	}
	r.n1 = n1
	result := make(chan error, 1)
	go func() { result <- n1.Contact(r.t.Context()) }()
	return result
}

func (r *witnessRig) requireWaiting(result <-chan error, reason string) {
	r.t.Helper()
	time.Sleep(10 * DefaultTimeout)
	require.Empty(r.t, result, "Contact has returned")
	require.Contains(r.t, r.n1.AwaitedWitnesses()[0], reason)
}

// n1 and n2 are a quorum, but only n3 knows of the rollback.
func TestWitnessIsAwaitedAfterARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newWitnessRig(t)
		require.NoError(t, r.n3.cfg.Identity.setLastStart("n1", LastStart{StartCount: 99}))
		require.ErrorAs(t, r.n1.acceptProbeFrom(r.n3), new(*RolledBackError))
		r.up.Store("n2", r.n2)
		r.requireWaiting(r.restart(), "member n3 reported")
		result := r.restart()
		r.requireWaiting(result, "member n3 reported")

		r.up.Store("n3", r.n3)
		require.ErrorAs(t, <-result, new(*RolledBackError))
		require.FileExists(t, r.n1.cfg.Identity.WitnessFile("n3"))
	})
}

// A report must outlast a restart whenever it arrives, whatever it says, and whoever makes it.
func TestWitnessIsRecordedInEveryState(t *testing.T) {
	for state, prepare := range map[string]func(*witnessRig){
		"starting": func(*witnessRig) {},
		"voting":   func(r *witnessRig) { require.NoError(r.t, <-r.restart()) },
		"stopping": func(r *witnessRig) { r.report(r.n2) },
	} {
		for evidence, add := range map[string]func(*Handshake){
			"later start": func(h *Handshake) { h.LastStarts = claimLaterStart("n1", 99) },
			"duplicate":   func(h *Handshake) { h.Rejection = duplicateProcess },
		} {
			t.Run(state+", "+evidence, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					r := newWitnessRig(t)
					added := sponsor(t, r.n1, "n4") // its raft ID is not its name
					prepare(r)
					for _, witness := range []*Port{added, r.n3} {
						h := witness.newHandshake(PurposeProbe)
						add(&h)
						var rolledBack *RolledBackError
						require.ErrorAs(t, r.n1.acceptHandshake(h), &rolledBack)
						require.Equal(t, state == "voting", rolledBack.MayHaveVoted)
					}
					r.requireWaiting(r.restart(), "reported")
					require.Subset(t, r.n1.cfg.Identity.Witnesses(), []string{"n3", added.cfg.Identity.ServerID()})
				})
			})
		}
	}
}

// Copies of n2 and n3 have reported n1, the second when n1 was already stopping. The real members clear that.
func TestWitnessesEachWithdrawTheirReport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newWitnessRig(t)
		r.report(r.n2)
		r.report(r.n3)
		r.up.Store("n2", r.n2)
		result := r.restart()
		r.requireWaiting(result, "member n3 reported")

		require.NoError(t, r.n1.acceptProbeFrom(r.n3))
		r.requireWaiting(result, "member n3 reported") // n3 has not seen this start yet

		r.up.Store("n3", r.n3)
		require.NoError(t, <-result)
		r.up.Clear()
		require.NoError(t, <-r.restart())
	})
}

// Only the nonce identifies a start, and a witness withdraws only its own report.
func TestWitnessIsClearedOnlyByItsOwnAcceptance(t *testing.T) {
	r := newWitnessRig(t)
	for _, id := range []string{"n", "n2", "n22", "n2@x"} {
		require.NoError(t, r.n1.cfg.Identity.recordWitness(id))
	}
	n1 := offlinePort(t, dirOf(r.n1), "n1")
	own := n1.cfg.Identity.handshake()
	accept := func(nonce string) {
		n1.clearWitness("n2", Handshake{LastStarts: map[string]LastStart{"n1": {StartCount: own.StartCount, ProcessNonce: nonce}}})
	}
	for _, other := range []string{"", mark(own.ProcessNonce), own.ProcessNonce + "x", r.n1.cfg.Identity.ProcessNonce} {
		accept(other)
		require.Len(t, n1.cfg.Identity.Witnesses(), 4, "nonce %q", other)
	}
	accept(own.ProcessNonce)
	for _, p := range []*Port{n1, offlinePort(t, dirOf(n1), "n1")} {
		require.ElementsMatch(t, []string{"n", "n22", "n2@x"}, p.cfg.Identity.Witnesses())
	}
}

func TestWitnessThatWasReplacedNeedsAnOperator(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newWitnessRig(t)
		r.report(r.n3)
		replacement := offlinePort(t, t.TempDir(), "n3")
		m := r.n2.membership()
		m.Index++
		m.Members = tableOf(r.n1, r.n2, replacement)
		require.NoError(t, errors.Join(r.n2.SetMembership(m), replacement.SetMembership(m)))
		r.up.Store("n2", r.n2)
		r.up.Store("n3", replacement)
		r.requireWaiting(r.restart(), "has left the cluster")

		require.NoError(t, os.Remove(filepath.Join(dirOf(r.n1), "rollback-reported-by-n3")))
		require.NoError(t, <-r.restart())
	})
}

func TestWitnessThatCannotBeRecordedStillStopsTheNode(t *testing.T) {
	r := newWitnessRig(t)
	require.NoError(t, os.Mkdir(r.n1.cfg.Identity.WitnessFile("n3"), 0o700))
	require.ErrorContains(t, r.report(r.n3), "could not be recorded")
	require.Error(t, r.n1.cfg.Identity.Usable())
}

func TestWitnessChangesNoIdentityAndBindsNoNewOne(t *testing.T) {
	r := newWitnessRig(t)
	dir := dirOf(r.n1)
	before, err := os.ReadFile(filepath.Join(dir, IdentityFile))
	require.NoError(t, err)
	require.NoError(t, r.report(r.n3).RecordErr)
	after, err := os.ReadFile(filepath.Join(dir, IdentityFile))
	require.NoError(t, err)
	require.Equal(t, string(before), string(after))

	require.NoError(t, os.Remove(filepath.Join(dir, IdentityFile)))
	for range 2 {
		require.Empty(t, offlinePort(t, dir, "n1").AwaitedWitnesses())
	}
}
