package faultynet_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/chaos/faultynet"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

// Each test has a proxy in front of a target (fixture_test.go). s.pair returns both ends of a connection
// through it. s.upstream is the link from the client to the target, and s.downstream the link back. The
// target accepts a connection when it has read the one-byte greeting.
//
// s.dial retries until the proxy listens, so a call whose result is unused only waits for that. Setting an empty
// LinkState heals a link. s.proxy.Down tells the proxy that the target has stopped.

func TestHealthyLinkDeliversDataAndEOF(t *testing.T) {
	s := newFixture(t)
	client, server := s.pair()
	payload := bytes.Repeat([]byte("0123456789abcdef"), 1<<18)
	var sent sync.WaitGroup
	for _, conn := range []*net.TCPConn{client, server} {
		sent.Go(func() {
			if _, err := conn.Write(payload); err != nil {
				t.Error(err)
			}
			_ = conn.CloseWrite()
		})
	}
	for _, conn := range []*net.TCPConn{client, server} {
		_ = conn.SetReadDeadline(time.Now().Add(polltest.Limit()))
		got, err := io.ReadAll(conn)
		if err != nil || !bytes.Equal(got, payload) {
			t.Errorf("%d bytes of %d arrived, %v", len(got), len(payload), err)
		}
	}
	sent.Wait()
}

// A cut holds data and EOF in one direction, and delivers them after it heals.
func TestCut(t *testing.T) {
	s := newFixture(t)
	client, server := s.pair()
	s.upstream.Set(faults.LinkState{Cut: true})
	s.send(client, "held")
	s.expectNoData(server)
	s.send(server, "the other way")
	s.expectData(client, "the other way")
	_ = client.CloseWrite()
	s.expectNoData(server)
	s.upstream.Set(faults.LinkState{})
	s.expectData(server, "held")
	_ = server.SetReadDeadline(time.Now().Add(polltest.Limit()))
	if _, err := server.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("Read() = %v, want EOF", err)
	}
}

// A cut link buffers a limited amount of data, and then blocks the sender.
func TestCutAppliesBackpressure(t *testing.T) {
	s := newFixture(t)
	client, _ := s.pair()
	s.upstream.Set(faults.LinkState{Cut: true})
	_ = client.SetWriteDeadline(time.Now().Add(time.Second))
	n, err := client.Write(make([]byte, 256<<20))
	if timeout, ok := errors.AsType[net.Error](err); !ok || !timeout.Timeout() {
		t.Errorf("Write() = %d, %v, want a timeout", n, err)
	}
}

// A new connection stalls until a cut in either direction heals. If it is abandoned first, it never
// reaches the target.
func TestCutStallsNewConnections(t *testing.T) {
	for name, link := range map[string]func(*fixture) *faultynet.Link{
		"upstream":   func(s *fixture) *faultynet.Link { return s.upstream },
		"downstream": func(s *fixture) *faultynet.Link { return s.downstream },
	} {
		t.Run(name, func(t *testing.T) {
			s := newFixture(t)
			s.dial()
			link(s).Set(faults.LinkState{Cut: true})
			abandoned := s.dial()
			s.send(abandoned, greeting)
			_ = abandoned.CloseWrite()
			s.expectReset(abandoned) // the proxy has noticed
			client := s.dial()
			s.send(client, greeting+"hello")
			s.expectNoData(client)
			select {
			case <-s.accepted:
				t.Fatal("a connection reached the target through a cut link")
			default:
			}
			link(s).Set(faults.LinkState{})
			server := s.accept()
			s.expectData(server, "hello")
			select {
			case <-s.accepted:
				t.Error("the abandoned connection reached the target")
			case <-time.After(quietPeriod):
			}
		})
	}
}

func TestDelayPreservesOrder(t *testing.T) {
	s := newFixture(t)
	client, server := s.pair()
	s.upstream.Set(faults.LinkState{Delay: 50 * time.Millisecond, Jitter: 100 * time.Millisecond})
	began := time.Now()
	want := ""
	for i := range 200 {
		word := strconv.Itoa(i) + " "
		want += word
		s.send(client, word)
		time.Sleep(time.Millisecond) // so that they are read one by one
	}
	s.expectData(server, want)
	if took := time.Since(began); took < 250*time.Millisecond { // 200 ms of sending, plus the delay
		t.Errorf("delivery took %v, want at least the link's delay", took)
	}
	s.send(server, "downstream")
	s.expectData(client, "downstream")
	began = time.Now()
	s.send(client, "late")
	s.expectData(server, "late")
	if took := time.Since(began); took < 50*time.Millisecond {
		t.Errorf("delivery took %v, want at least the link's delay", took)
	}
}

func TestDelayRemovalReleasesData(t *testing.T) {
	s := newFixture(t)
	client, server := s.pair()
	s.upstream.Set(faults.LinkState{Delay: time.Hour})
	s.send(client, "late")
	s.expectNoData(server)
	s.upstream.Set(faults.LinkState{})
	s.expectData(server, "late")
}

// All connections of a link share its bandwidth.
func TestBandwidth(t *testing.T) {
	s := newFixture(t)
	one, oneServer := s.pair()
	two, twoServer := s.pair()
	s.upstream.Set(faults.LinkState{BytesPerSecond: 100_000})
	began := time.Now()
	text := string(bytes.Repeat([]byte("x"), 20_000))
	s.send(one, text)
	s.send(two, text)
	s.expectData(oneServer, text)
	s.expectData(twoServer, text)
	if took := time.Since(began); took < 350*time.Millisecond {
		t.Errorf("40 kB at 100 kB/s took %v, want at least 350ms", took)
	}
}

func TestMTUBlocksOnlyLargeMessages(t *testing.T) {
	s := newFixture(t)
	client, server := s.pair()
	s.upstream.Set(faults.LinkState{MTU: 5})
	s.send(client, "small")
	s.expectData(server, "small")
	s.send(client, "too large")
	s.expectNoData(server)
	s.upstream.Set(faults.LinkState{})
	s.expectData(server, "too large")
}

func TestResets(t *testing.T) {
	s := newFixture(t)
	one, _ := s.pair()
	s.downstream.Set(faults.LinkState{ResetEvery: 20 * time.Millisecond})
	s.expectReset(one)
	s.expectReset(s.dial())
	s.downstream.Set(faults.LinkState{})
	client, server := s.pair()
	time.Sleep(quietPeriod) // several reset intervals
	s.send(client, "on")
	s.expectData(server, "on")
}

// A half-open connection is silent both ways, and is reset when the link heals.
func TestHalfOpen(t *testing.T) {
	s := newFixture(t)
	client, server := s.pair()
	s.downstream.Set(faults.LinkState{HalfOpen: true})
	s.send(client, "dropped")
	s.send(server, "dropped")
	s.expectNoData(server)
	s.expectNoData(client)
	late := s.dial()
	polltest.Eventually(t, polltest.Limit(), "the proxy accepts the connection", func() bool {
		return s.proxy.Connections() == 2
	})
	s.send(late, greeting)
	s.expectNoData(late)
	s.downstream.Set(faults.LinkState{})
	s.expectReset(client)
	s.expectReset(server)
	s.expectReset(late)
	select {
	case <-s.accepted:
		t.Error("a half-open connection reached the target")
	default:
	}
	client, server = s.pair()
	s.send(client, "on")
	s.expectData(server, "on")
}

func TestSilenceAffectsOnlyOneClient(t *testing.T) {
	s := newFixture(t)
	client, server := s.pair()
	ports := make(chan map[int]bool, 1)
	portOf := func(conn net.Conn) map[int]bool { return map[int]bool{conn.LocalAddr().(*net.TCPAddr).Port: true} }
	ports <- portOf(client)
	heal := s.proxy.Silence(func() map[int]bool { return <-ports })
	late := s.dial()
	ports <- portOf(late)
	close(ports)
	other, otherServer := s.pair()
	s.send(client, "dropped")
	s.expectNoData(server)
	if n := heal(); n != 2 {
		t.Errorf("%d connections were silenced, want 2", n)
	}
	s.expectReset(client)
	s.expectReset(late)
	s.send(other, "on")
	s.expectData(otherServer, "on")
}

// Dials fail immediately after Down, and after a dial to the target has failed.
func TestProxyRefusesConnectionsWhileTargetIsDown(t *testing.T) {
	s := newFixture(t)
	rejected := func() bool { return refuses(s.proxy.Addr()) }
	s.dial()
	s.stopTarget()
	s.proxy.Down()
	if !rejected() {
		t.Error("Dial after Down was not refused")
	}
	s.startTarget()
	client, _ := s.pair()
	s.stopTarget()
	polltest.Eventually(s.t, polltest.Limit(), "the proxy detects that the target is down", rejected)
	s.send(client, "on") // established connections outlive the listener
	s.startTarget()
	s.pair()
}

// Between fork and exec, a child process has a copy of the proxy's listener. Down must close the port even then, so the
// test calls it while four goroutines keep forking.
func TestDownClosesPortDuringFork(t *testing.T) {
	s := newFixture(t)
	s.stopTarget()
	ctx, cancel := context.WithCancel(t.Context())
	var starts sync.WaitGroup
	defer starts.Wait()
	defer cancel()
	for range 4 {
		starts.Go(func() {
			for ctx.Err() == nil {
				_, _ = os.StartProcess("no program", nil, &os.ProcAttr{}) // a child that exits immediately
			}
		})
	}
	for range 15 {
		s.startTarget()
		s.dial()
		s.stopTarget()
		s.proxy.Down()
		if !refuses(s.proxy.Addr()) {
			t.Fatal("Dial after Down was not refused")
		}
	}
}

// The target stops while the link back is cut. As on a real network, the client notices nothing until the link heals.
func TestCutHidesTargetFailure(t *testing.T) {
	s := newFixture(t)
	s.dial()
	s.downstream.Set(faults.LinkState{Cut: true})
	s.stopTarget()
	s.proxy.Down()
	client := s.dial()
	s.expectNoData(client)
	s.downstream.Set(faults.LinkState{})
	s.expectReset(client)
	s.startTarget()
}

// A reset reaches the other end, unless the link is cut.
func TestResetIsForwarded(t *testing.T) {
	s := newFixture(t)
	client, server := s.pair()
	s.downstream.Set(faults.LinkState{Cut: true})
	_ = server.SetLinger(0) // makes Close send a reset
	_ = server.Close()
	s.expectNoData(client)
	s.downstream.Set(faults.LinkState{})
	s.expectReset(client)

	client, server = s.pair()
	_ = client.SetLinger(0)
	_ = client.Close()
	s.expectReset(server)
}

func TestOpenReportsPortInUse(t *testing.T) {
	s := newFixture(t)
	_, err := faultynet.Open(faultynet.Config{
		Listen:     s.target,
		Target:     s.target,
		Upstream:   s.upstream,
		Downstream: s.downstream,
	})
	if !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("Open() = %v, want EADDRINUSE", err)
	}
}
