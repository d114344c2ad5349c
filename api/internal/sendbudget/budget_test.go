package sendbudget_test

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/api/internal/sendbudget"
	"github.com/leasenode/leasenode/lease"
)

// A Budget limits the memory of messages that clients have not read. A sender reserves a message's bytes, and waits if
// they do not fit. Meanwhile, the budget closes ("evicts") connections that have left a message unread for a second.

const (
	budgetBytes = 1 << 20
	// largeBytes is the size of the tests' messages. A connection has room for 2 of them, a client for 8, and the whole
	// budget for 14.
	largeBytes = budgetBytes / 16
)

// conns returns connections of n clients that share a new budget.
func conns(t *testing.T, n int) []*sendbudget.Conn {
	t.Helper()
	clients := make([]string, n)
	for i := range clients {
		clients[i] = fmt.Sprint(i)
	}
	return connsOf(t, clients...)
}

// connsOf returns a connection for each client. They share a new budget.
func connsOf(t *testing.T, clients ...string) []*sendbudget.Conn {
	t.Helper()
	budget, err := sendbudget.New(testConfig(), prometheus.NewRegistry())
	require.NoError(t, err)
	conns := make([]*sendbudget.Conn, len(clients))
	for i, client := range clients {
		local, remote := net.Pipe()
		conns[i] = budget.Wrap(local, client)
		t.Cleanup(func() { _, _ = conns[i].Close(), remote.Close() })
	}
	return conns
}

func large(p sendbudget.Priority) sendbudget.Request {
	return sendbudget.Request{MinBytes: largeBytes, MaxBytes: largeBytes, Priority: p, Timeout: time.Minute}
}

// fill exhausts the share of each connection, with two reservations for each. Filling four connections of one
// client exhausts that client's share, and filling seven exhausts the budget.
func fill(t *testing.T, conns []*sendbudget.Conn) []*sendbudget.Reservation {
	t.Helper()
	var reservations []*sendbudget.Reservation
	for _, c := range conns {
		for range 2 {
			r, err := c.Reserve(t.Context(), large(sendbudget.Reader))
			require.NoError(t, err)
			reservations = append(reservations, r)
		}
	}
	return reservations
}

// Four requests wait for a full budget. A Reader, a connection that is known to read its messages, must be served
// first. The other connections then take turns. A small message has space of its own, and does not wait at all.
func TestBudgetServesReadersFirstThenRoundRobin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := conns(t, 10)
		full := fill(t, all[:7])
		waiting := all[7:]
		served := make(chan string, 4)
		for _, w := range []struct {
			name     string
			conn     *sendbudget.Conn
			priority sendbudget.Priority
		}{
			{"first", waiting[0], sendbudget.Unproven},
			{"first again", waiting[0], sendbudget.Unproven},
			{"second", waiting[1], sendbudget.Unproven},
			{"reader", waiting[2], sendbudget.Reader},
		} {
			go func() {
				if _, err := w.conn.Reserve(t.Context(), large(w.priority)); err != nil {
					t.Errorf("%s: Reserve: %v", w.name, err)
				}
				served <- w.name
			}()
			synctest.Wait()
		}
		small := sendbudget.Request{MinBytes: sendbudget.SmallBytes, MaxBytes: sendbudget.SmallBytes, Priority: sendbudget.Unproven}
		if r, err := waiting[0].Reserve(t.Context(), small); err != nil {
			t.Errorf("a small message has to wait: %v", err)
		} else {
			r.Release()
		}
		var order []string
		for _, r := range full[:4] {
			r.Release()
			order = append(order, <-served)
		}
		if want := []string{"reader", "first", "second", "first again"}; !slices.Equal(order, want) {
			t.Errorf("served %q, want %q", order, want)
		}
	})
}

// The budget is full, but only connection 0 has an unread message. The other reservations have not been sent
// yet. When the eighth connection has to wait, only connection 0 may be closed.
func TestBudgetClosesOnlyStalledConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := conns(t, 8)
		full := fill(t, all[:7])
		unread := full[0].Message(make([]byte, largeBytes-sendbudget.OverheadBytes), time.Now())
		if len(unread.Buffers()) != 1 {
			t.Fatal("the message is not one buffer")
		}
		began := time.Now()
		if _, err := all[7].Reserve(t.Context(), large(sendbudget.Reader)); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(began); took < time.Second || took > 1100*time.Millisecond {
			t.Errorf("a connection that does not read was closed after %v, want 1s to 1.1s", took)
		}
		<-full[0].Done()
		for i, c := range all {
			if c.Evicted() != (i == 0) {
				t.Errorf("connection %d: Evicted() = %v, want only connection 0 evicted", i, c.Evicted())
			}
		}
		if !full[0].Evicted() || full[2].Evicted() {
			t.Error("the wrong messages were evicted")
		}
	})
}

// A client's stalled connections delay no other client, and are evicted in favor of its active ones.
func TestBudgetLimitsClientToHalf(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := connsOf(t, "many", "many", "many", "many", "many", "other")
		full := fill(t, all[:4])
		for _, r := range full[1:] { // the first is still being built
			r.Message(make([]byte, largeBytes-sendbudget.OverheadBytes), time.Now())
		}
		// Connection 5, of "other", does not wait. Connection 4, of "many", waits for an eviction.
		for _, c := range []struct {
			conn int
			wait time.Duration
		}{{conn: 5, wait: 0}, {conn: 4, wait: time.Second}} {
			began := time.Now()
			if _, err := all[c.conn].Reserve(t.Context(), large(sendbudget.Reader)); err != nil {
				t.Fatal(err)
			}
			if took := time.Since(began); took < c.wait || took > c.wait+100*time.Millisecond {
				t.Errorf("connection %d waited for %v, want %v", c.conn, took, c.wait)
			}
		}
		closed := 0
		for _, c := range all {
			if c.Evicted() {
				closed++
			}
		}
		if closed != 1 {
			t.Errorf("%d connections were closed, want 1", closed)
		}
	})
}

func TestBudgetReserveTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := conns(t, 8)
		full := fill(t, all[:7])
		want := large(sendbudget.Reader)
		want.Timeout = 10 * time.Second
		if _, err := all[7].Reserve(t.Context(), want); !errors.Is(err, lease.ErrUnavailable) {
			t.Errorf("Reserve with a full budget = %v, want ErrUnavailable", err)
		}
		full[0].Release()
		if _, err := all[7].Reserve(t.Context(), want); err != nil {
			t.Errorf("Reserve with free capacity: %v", err)
		}
	})
}

// Four connections fill the share of the address "@a", and then authenticate as "flooder". That must free the
// share of the address, and use up that of the identity.
func TestBudgetMovesConnectionToItsIdentity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		all := connsOf(t, "@a", "@a", "@a", "@a", "@a", "flooder")
		fill(t, all[:4])
		for _, c := range all[:4] {
			c.SetClient("flooder")
		}
		fill(t, all[4:5])
		if _, err := all[5].Reserve(t.Context(), large(sendbudget.Reader)); err == nil {
			t.Error("the identity got more than its share")
		}
	})
}
