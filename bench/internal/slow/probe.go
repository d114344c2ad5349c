package slow

import (
	"context"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/internal/base/portblock"
)

const probeCount = 200

// Timings are measured latencies, including the delays and the cost of injecting them.
type Timings struct{ Syncs, RoundTrips []time.Duration }

// Probe measures the latencies that an [Injector] with these delays really causes. It times syncs of a file in
// dir, and round trips through a proxy.
func Probe(ctx context.Context, dir string, delays Delays) (t Timings, err error) {
	in, err := Open(delays)
	if err != nil {
		return t, err
	}
	defer in.Close()
	t.RoundTrips, err = in.roundTrips(ctx)
	if err != nil {
		return t, fmt.Errorf("measure round trips: %w", err)
	}
	err = in.thread.Do(func() (err error) {
		t.Syncs, err = proc.SyncTimes(dir, probeCount)
		return err
	})
	return t, err
}

// roundTrips starts an echo server behind one of the injector's proxies, and times round trips to it.
func (in *Injector) roundTrips(ctx context.Context) ([]time.Duration, error) {
	ports, err := portblock.Claim()
	if err != nil {
		return nil, err
	}
	defer func() { _ = ports.Close() }()
	addrs, err := ports.Addrs(2)
	if err != nil {
		return nil, err
	}

	route := Route{Listen: addrs[0], Target: addrs[1]}
	listener, err := net.Listen("tcp", route.Target)
	if err != nil {
		return nil, err
	}
	var echoing sync.WaitGroup
	defer echoing.Wait()
	defer func() { _ = listener.Close() }()

	echoing.Go(func() { echoLoop(listener) })
	if err := in.Forward(route); err != nil {
		return nil, err
	}
	for ctx.Err() == nil {
		if conn, err := net.Dial("tcp", route.Listen); err == nil {
			return ping(conn)
		}
		sleep(ctx, time.Millisecond) // the proxy listens once it has reached its target
	}
	return nil, context.Cause(ctx)
}

func echoLoop(listener net.Listener) {
	for {
		conn, err := listener.Accept()
		if err != nil {
			return
		}
		_, _ = io.Copy(conn, conn)
		_ = conn.Close()
	}
}

// ping times round trips, and closes conn.
func ping(conn net.Conn) (times []time.Duration, err error) {
	defer func() { _ = conn.Close() }()
	message := []byte{0}
	for range probeCount {
		began := time.Now()
		if _, err := conn.Write(message); err != nil {
			return nil, err
		}
		if _, err := conn.Read(message); err != nil {
			return nil, err
		}
		times = append(times, time.Since(began))
	}
	return times, nil
}
