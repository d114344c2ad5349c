package proxy_test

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
	"github.com/leasenode/leasenode/internal/chaos/proxy"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

func TestAHealthyLinkCarriesEverythingAndItsEnd(t *testing.T) {
	s := newScene(t)
	client, server := s.pair()
	much := bytes.Repeat([]byte("0123456789abcdef"), 1<<18)
	var sent sync.WaitGroup
	for _, conn := range []*net.TCPConn{client, server} {
		sent.Go(func() {
			if _, err := conn.Write(much); err != nil {
				t.Error(err)
			}
			_ = conn.CloseWrite()
		})
	}
	for _, conn := range []*net.TCPConn{client, server} {
		_ = conn.SetReadDeadline(time.Now().Add(patience))
		got, err := io.ReadAll(conn)
		if err != nil || !bytes.Equal(got, much) {
			t.Errorf("%d bytes of %d arrived, %v", len(got), len(much), err)
		}
	}
	sent.Wait()
}

// A cut holds data and EOF in one direction, and delivers them after it heals.
func TestCut(t *testing.T) {
	s := newScene(t)
	client, server := s.pair()
	s.upstream.Set(faults.LinkState{Cut: true})
	s.send(client, "held")
	s.silence(server)
	s.send(server, "the other way")
	s.expect(client, "the other way")
	_ = client.CloseWrite()
	s.silence(server)
	s.upstream.Set(faults.LinkState{})
	s.expect(server, "held")
	_ = server.SetReadDeadline(time.Now().Add(patience))
	if _, err := server.Read(make([]byte, 1)); err != io.EOF {
		t.Errorf("%v; want the end", err)
	}
}

// What a cut holds is bounded: in the end the sender has to wait.
func TestACutHoldsNoMoreThanItMust(t *testing.T) {
	s := newScene(t)
	client, _ := s.pair()
	s.upstream.Set(faults.LinkState{Cut: true})
	_ = client.SetWriteDeadline(time.Now().Add(time.Second))
	n, err := client.Write(make([]byte, 256<<20))
	if timeout, ok := errors.AsType[net.Error](err); !ok || !timeout.Timeout() {
		t.Errorf("%d bytes were taken, %v", n, err)
	}
}

// A new connection stalls until a cut in either direction heals. If it is abandoned first, it never
// reaches the target.
func TestConnectingThroughACut(t *testing.T) {
	for name, link := range map[string]func(*scene) *proxy.Link{
		"upstream":   func(s *scene) *proxy.Link { return s.upstream },
		"downstream": func(s *scene) *proxy.Link { return s.downstream },
	} {
		t.Run(name, func(t *testing.T) {
			s := newScene(t)
			s.dial()
			link(s).Set(faults.LinkState{Cut: true})
			given := s.dial()
			s.send(given, "?")
			_ = given.CloseWrite()
			s.expectReset(given) // the proxy has noticed
			client := s.dial()
			s.send(client, "!hello")
			s.silence(client)
			select {
			case <-s.accepted:
				t.Fatal("it has been connected")
			default:
			}
			link(s).Set(faults.LinkState{})
			server := s.accept()
			s.expect(server, "hello")
			select {
			case <-s.accepted:
				t.Error("what was given up arrived")
			case <-time.After(moment):
			}
		})
	}
}

func TestDelayKeepsTheOrder(t *testing.T) {
	s := newScene(t)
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
	s.expect(server, want)
	if took := time.Since(began); took < 250*time.Millisecond {
		t.Errorf("it took %v", took)
	}
	s.send(server, "downstream")
	s.expect(client, "downstream")
	began = time.Now()
	s.send(client, "late")
	s.expect(server, "late")
	if took := time.Since(began); took < 50*time.Millisecond {
		t.Errorf("it took %v", took)
	}
}

// What is delayed is let go when the delay ends.
func TestTheEndOfADelay(t *testing.T) {
	s := newScene(t)
	client, server := s.pair()
	s.upstream.Set(faults.LinkState{Delay: time.Hour})
	s.send(client, "late")
	s.silence(server)
	s.upstream.Set(faults.LinkState{})
	s.expect(server, "late")
}

// The bandwidth is one for all connections of a link.
func TestBandwidth(t *testing.T) {
	s := newScene(t)
	one, oneServer := s.pair()
	two, twoServer := s.pair()
	s.upstream.Set(faults.LinkState{BytesPerSecond: 100_000})
	began := time.Now()
	text := string(bytes.Repeat([]byte("x"), 20_000))
	s.send(one, text)
	s.send(two, text)
	s.expect(oneServer, text)
	s.expect(twoServer, text)
	if took := time.Since(began); took < 350*time.Millisecond {
		t.Errorf("40 kB at 100 kB a second took %v", took)
	}
}

func TestMTUBlocksOnlyLargeMessages(t *testing.T) {
	s := newScene(t)
	client, server := s.pair()
	s.upstream.Set(faults.LinkState{MTU: 5})
	s.send(client, "small")
	s.expect(server, "small")
	s.send(client, "too large")
	s.silence(server)
	s.upstream.Set(faults.LinkState{})
	s.expect(server, "too large")
}

func TestResets(t *testing.T) {
	s := newScene(t)
	one, _ := s.pair()
	s.downstream.Set(faults.LinkState{ResetEvery: 20 * time.Millisecond})
	s.expectReset(one)
	s.expectReset(s.dial())
	s.downstream.Set(faults.LinkState{})
	client, server := s.pair()
	time.Sleep(moment) // several resets long
	s.send(client, "on")
	s.expect(server, "on")
}

// A half-open connection is silent both ways, and is reset when that ends.
func TestHalfOpen(t *testing.T) {
	s := newScene(t)
	client, server := s.pair()
	s.downstream.Set(faults.LinkState{HalfOpen: true})
	s.send(client, "into the void")
	s.send(server, "into the void")
	s.silence(server)
	s.silence(client)
	late := s.dial()
	polltest.Eventually(t, patience, "the proxy has accepted it", func() bool { return s.proxy.Connections() == 2 })
	s.send(late, "!")
	s.silence(late)
	s.downstream.Set(faults.LinkState{})
	s.expectReset(client)
	s.expectReset(server)
	s.expectReset(late)
	select {
	case <-s.accepted:
		t.Error("what was swallowed arrived")
	default:
	}
	client, server = s.pair()
	s.send(client, "on")
	s.expect(server, "on")
}

// Dials fail immediately after Down, and after a dial to the target has failed.
func TestItRejectsWhenTheTargetDoes(t *testing.T) {
	s := newScene(t)
	rejected := func() bool { return refuses(s.proxy.Addr()) }
	s.dial()
	s.leave()
	s.proxy.Down()
	if !rejected() {
		t.Error("it accepts right after the target is down")
	}
	s.enter()
	client, _ := s.pair()
	s.leave()
	polltest.Eventually(s.t, patience, "it has found out that the target refuses", rejected)
	s.send(client, "on") // what is connected is not the listener's
	s.enter()
	s.pair()
}

// Processes that are started meanwhile do not keep the port open.
func TestItRejectsWhileProcessesAreStarted(t *testing.T) {
	s := newScene(t)
	s.leave()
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
		s.enter()
		s.dial()
		s.leave()
		s.proxy.Down()
		if !refuses(s.proxy.Addr()) {
			t.Fatal("it accepts right after the target is down")
		}
	}
}

// A rejection does not get through a cut.
func TestACutHidesThatTheTargetIsDown(t *testing.T) {
	s := newScene(t)
	s.dial()
	s.downstream.Set(faults.LinkState{Cut: true})
	s.leave()
	s.proxy.Down()
	client := s.dial()
	s.silence(client)
	s.downstream.Set(faults.LinkState{})
	s.expectReset(client)
	s.enter()
}

// A reset reaches the other end, unless the link is cut.
func TestAResetPassesThrough(t *testing.T) {
	s := newScene(t)
	client, server := s.pair()
	s.downstream.Set(faults.LinkState{Cut: true})
	_ = server.SetLinger(0)
	_ = server.Close()
	s.silence(client)
	s.downstream.Set(faults.LinkState{})
	s.expectReset(client)

	client, server = s.pair()
	_ = client.SetLinger(0)
	_ = client.Close()
	s.expectReset(server)
}

func TestOpenSaysThatAPortIsInUse(t *testing.T) {
	s := newScene(t)
	_, err := proxy.Open(proxy.Config{Listen: s.target, Target: s.target, Upstream: s.upstream, Downstream: s.downstream})
	if !errors.Is(err, syscall.EADDRINUSE) {
		t.Error(err)
	}
}
