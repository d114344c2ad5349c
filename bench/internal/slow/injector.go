// Package slow adds latency to the syncs and connections of unmodified processes. It needs Linux
// 5.19 and permission to install a seccomp listener, but not root.
//
// This process times the delays, so they grow when it waits for a CPU. Writes that become durable
// without fsync or fdatasync, as with O_DSYNC, are not delayed: check [Disk.Delayed].
//
// Start reading at [Injector].
package slow

import (
	"time"

	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/chaos/faultynet"
)

// Delays are the latencies to add.
type Delays struct {
	// Sync is added to each fsync and fdatasync.
	Sync time.Duration
	// RoundTrip is added between members, half in each direction.
	RoundTrip time.Duration
}

// Injector applies constant delays to one cluster.
type Injector struct {
	thread  *Thread
	disk    *Disk
	link    *faultynet.Link
	proxies []*faultynet.Proxy
}

// Open returns an injector. The caller must close it.
func Open(delays Delays) (*Injector, error) {
	thread := StartThread()
	disk, err := OpenDisk(thread)
	if err != nil {
		thread.Close()
		return nil, err
	}
	disk.SetDelay(delays.Sync)
	link := faultynet.NewLink()
	link.Set(faults.LinkState{Delay: delays.RoundTrip / 2})
	return &Injector{thread: thread, disk: disk, link: link}, nil
}

// Start starts a process whose syncs are delayed.
func (in *Injector) Start(c proccluster.Command) (*proccluster.Process, error) {
	return in.thread.Start(c)
}

// Delayed returns the delayed syncs of all processes.
func (in *Injector) Delayed() Syncs { return in.disk.Delayed() }

// Route is the address of a proxy and of its target.
type Route struct{ Listen, Target string }

// Forward starts a proxy that adds the round trip. It is not safe for concurrent use.
func (in *Injector) Forward(r Route) error {
	p, err := faultynet.Open(faultynet.Config{
		Listen:     r.Listen,
		Target:     r.Target,
		Upstream:   in.link,
		Downstream: in.link,
		Sleep:      sleep,
	})
	if err == nil {
		in.proxies = append(in.proxies, p)
	}
	return err
}

// Close stops the proxies, the disk and the thread; see [Thread.Close]. Call it once.
func (in *Injector) Close() {
	for _, p := range in.proxies {
		p.Close()
	}
	in.disk.Close()
	in.thread.Close()
}
