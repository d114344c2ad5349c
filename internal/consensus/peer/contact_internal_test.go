package peer

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/logtest"
)

// Nodes tell each other how often they have started and how far they have applied the log. With that, the others can
// detect a node that starts on an old copy of its directory: a rollback. Contact makes the first exchange, and then
// keeps reporting progress in the background.

// n1 reports its progress to n2 every contactInterval. Five reports in a row must need only one connection. When n2 has
// closed that, the next five must need one more.
func TestProgressReportsReuseConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n1, n2 := offlinePair(t)
		require.NoError(t, n2.acceptHandshake(n1.newHandshake(PurposeProbe)))
		var applied atomic.Uint64
		dialed := make(chan net.Conn, 10)
		n1.cfg.Applied = applied.Load
		n1.cfg.AddrOf = func(string) (string, bool) { return "n2:1", true }
		n1.cfg.Dial = func(context.Context, string) (net.Conn, error) {
			client, server := net.Pipe()
			n2.wg.Go(func() { n2.serveConn(server) })
			dialed <- server
			return client, nil
		}
		require.NoError(t, n1.Contact(t.Context()))
		time.Sleep(contactInterval / 2)
		for range 2 {
			for range 5 {
				want := applied.Add(1)
				time.Sleep(contactInterval)
				require.Equal(t, want, n2.cfg.Identity.lastStart("n1").Progress)
			}
			require.Len(t, dialed, 1)
			require.NoError(t, (<-dialed).Close()) // must not delay the next report
		}
	})
}

// socketLikePipe is a net.Pipe on which, as on a socket, SetDeadline succeeds after the other side has closed. A peer
// closes the connection when it rejects a handshake.
type socketLikePipe struct{ net.Conn }

func (c socketLikePipe) SetDeadline(t time.Time) error {
	_ = c.Conn.SetDeadline(t)
	return nil
}

// n1 starts on an old copy of its directory. Only n3, the witness, knows that, because it has seen n1's ninth start.
//
// Contact waits up to 3 s for a quorum, which n2 completes, and then only for a grace period of 500 ms. It fails if n3
// has responded by then. Either way, n3's response must stop n1, through the callback Expelled. If it was late, the
// operator must learn that replacing n1 may not be enough.
func TestContactWaitsBrieflyBeyondAQuorum(t *testing.T) {
	const grace, late, never = DefaultTimeout / 10, 2 * time.Second, time.Hour
	for name, test := range map[string]struct {
		n2, n3 time.Duration // until they respond
		want   time.Duration // until Contact returns
	}{
		"prompt witness": {n3: grace / 2, want: grace / 2},
		"late witness":   {n3: late, want: grace},
		"late quorum":    {n2: late, n3: late + grace/2, want: late + grace/2},
		"no quorum":      {n2: never, n3: late, want: DefaultTimeout * 3 / 5},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n1 := offlinePort(t, t.TempDir(), "n1")
				n2 := offlinePort(t, t.TempDir(), "n2")
				n3 := offlinePort(t, t.TempDir(), "n3")
				m := InitialMembership(tableOf(n1, n2, n3))
				require.NoError(t, errors.Join(n1.SetMembership(m), n2.SetMembership(m), n3.SetMembership(m)))
				require.NoError(t, n3.cfg.Identity.setLastStart("n1", LastStart{StartCount: 9}))
				ports := map[string]*Port{"n2": n2, "n3": n3}
				delays := map[string]time.Duration{"n2": test.n2, "n3": test.n3}
				expelled := make(chan error, 1)
				n1.cfg.Expelled = func(err error) { expelled <- err }
				n1.cfg.AddrOf = func(name string) (string, bool) { return name, true }
				n1.cfg.Dial = func(ctx context.Context, name string) (net.Conn, error) {
					select {
					case <-ctx.Done():
						return nil, ctx.Err()
					case <-time.After(delays[name]):
					}
					client, server := net.Pipe()
					ports[name].wg.Go(func() { ports[name].serveConn(server) })
					return socketLikePipe{client}, nil
				}

				began := time.Now()
				ctx, cancel := context.WithCancel(t.Context())
				err := n1.Contact(ctx)
				cancel() // a late witness must be heard even so
				require.Equal(t, test.want, time.Since(began))
				witnessWasInTime := test.n3 <= test.want
				require.Equal(t, witnessWasInTime, err != nil, "Contact() = %v", err)
				cause := <-expelled
				require.ErrorAs(t, cause, new(*RolledBackError))
				require.Equal(t, !witnessWasInTime, strings.Contains(cause.Error(), "may have voted"), cause)
				require.Equal(t, max(test.want, test.n3), time.Since(began))
			})
		})
	}
}

// scriptedPorts returns the ports of n members, by ID. For each of n1's dials, script gets the member and the time since
// the start, and returns how long the dial takes and whether it then connects.
func scriptedPorts(
	t *testing.T, n int, script func(id string, at time.Duration) (delay time.Duration, connects bool),
) map[string]*Port {
	ports := map[string]*Port{}
	var all []*Port
	for i := range n {
		id := fmt.Sprint("n", i+1)
		ports[id] = offlinePort(t, t.TempDir(), id)
		all = append(all, ports[id])
	}
	for _, p := range all {
		require.NoError(t, p.SetMembership(InitialMembership(tableOf(all...))))
	}
	began := time.Now()
	ports["n1"].cfg.AddrOf = func(id string) (string, bool) { return id, true }
	ports["n1"].cfg.Dial = func(ctx context.Context, id string) (net.Conn, error) {
		delay, connects := script(id, time.Since(began))
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(delay):
		}
		if !connects {
			return nil, errors.New("connection refused")
		}
		client, server := net.Pipe()
		ports[id].wg.Go(func() { ports[id].serveConn(server) })
		return socketLikePipe{client}, nil
	}
	return ports
}

// n3 is silent, and n2 is down when n1 starts. n2 does not dial n1 later either, as when n1 has a new address. The two
// are a quorum, so n1 must try n2 again instead of waiting for n3. Its retries must not prolong the wait.
func TestContactRetriesWhileItWaitsForAQuorum(t *testing.T) {
	const grace = DefaultTimeout / 10
	for name, test := range map[string]struct {
		retryTakes, want time.Duration
	}{
		"n2 starts":         {retryTakes: 0, want: contactInterval + grace},
		"n2 becomes silent": {retryTakes: time.Hour, want: DefaultTimeout * 3 / 5},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ports := scriptedPorts(t, 3, func(id string, at time.Duration) (time.Duration, bool) {
					if id == "n3" {
						return time.Hour, false
					}
					if at == 0 {
						return 0, false
					}
					return test.retryTakes, true
				})
				began := time.Now()
				require.NoError(t, ports["n1"].Contact(t.Context()))
				require.Equal(t, test.want, time.Since(began))
			})
		})
	}
}

// n1 has moved, so every retry includes n2, the only one of four members that is not silent.
func TestContactDoesNotWarnAboutHealthyMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n1 := scriptedPorts(t, 5, func(id string, _ time.Duration) (time.Duration, bool) {
			if id == "n2" {
				return time.Millisecond, true
			}
			return time.Hour, false
		})["n1"]
		var log logtest.Buffer
		n1.cfg.Logger = hclog.New(&hclog.LoggerOptions{Output: &log})
		n1.cfg.PeerAddr = "moved:1"

		require.NoError(t, n1.Contact(t.Context()))
		require.Contains(t, log.String(), "addr=n3")
		require.NotContains(t, log.String(), "addr=n2")
	})
}

// The witness n3 refuses the first dial, and responds to the retry only after n1 has stopped waiting.
func TestContactAcceptsLateResponseToARetry(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const witnessTakes = contactInterval * 3 / 4
		ports := scriptedPorts(t, 3, func(id string, at time.Duration) (time.Duration, bool) {
			if id == "n2" {
				return contactInterval * 11 / 10, true // n1 is still waiting when the retry is due
			}
			return witnessTakes, at > 0
		})
		require.NoError(t, ports["n3"].cfg.Identity.setLastStart("n1", LastStart{StartCount: 9}))
		began, expelled := time.Now(), make(chan time.Duration, 1)
		ports["n1"].cfg.Expelled = func(error) { expelled <- time.Since(began) }

		require.NoError(t, ports["n1"].Contact(t.Context()))
		require.Equal(t, contactInterval+witnessTakes, <-expelled)
	})
}

// The witness n2 has moved, and responds just before the handshake timeout. n1 accepts that response only after a dial
// of n2's previous address, which is silent. It must not vote meanwhile.
func TestContactVerifiesResponseBeyondTheTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n1 := offlinePort(t, t.TempDir(), "n1")
		n2 := offlinePort(t, t.TempDir(), "n2")
		table := tableOf(n1, n2, offlinePort(t, t.TempDir(), "n3"))
		for i := range table {
			table[i].Addr = table[i].ID + ":1"
		}
		m := InitialMembership(table)
		require.NoError(t, errors.Join(n1.SetMembership(m), n2.SetMembership(m)))
		require.NoError(t, n2.cfg.Identity.setLastStart("n1", LastStart{StartCount: 9}))
		const moved = "moved:1"
		n1.cfg.Seeds = []Member{{ID: "n2", Addr: moved}}
		n1.cfg.Expelled = func(error) {}
		n1.cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			var connected <-chan time.Time
			if addr == moved {
				connected = time.After(n1.handshakeTimeout() - time.Millisecond)
			}
			select {
			case <-ctx.Done():
				return nil, ctx.Err()
			case <-connected:
			}
			client, server := net.Pipe()
			n2.wg.Go(func() { n2.serveConn(server) })
			return socketLikePipe{client}, nil
		}

		require.ErrorAs(t, n1.Contact(t.Context()), new(*RolledBackError))
	})
}
