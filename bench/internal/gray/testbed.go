package gray

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/leasenode/leasenode/bench/internal/slow"
	"github.com/leasenode/leasenode/bench/internal/sut"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/chaos/faultynet"
)

const (
	ms        = time.Millisecond
	nodeCount = 3
	// bridgeIP is the address of the clients and the proxies.
	bridgeIP = "10.77.0.254"
	// No host has these addresses.
	unusedIP  = "10.77.0.253"
	unusedMAC = "02:00:00:00:00:01"
)

func nodeIP(node int) string { return fmt.Sprint("10.77.0.", node+1) }

// testbed is the simulated environment of a trial, and injects its fault. It consists of three hosts, each a
// network namespace, and a bridge, br0. A virtual cable (a veth pair) joins each host to the bridge. Its ends are
// called eth0 on the host, and v0, v1 or v2 at the bridge.
//
// A namespace belongs to an operating system thread, so each host has a thread, on which its commands run.
//
// The testbed has proxies and disks only if its fault needs them. Proxies add the network delay because not every
// kernel has netem; they do not delay the TCP handshake.
type testbed struct {
	fault fault
	link  *faultynet.Link // sets the delay of all proxies

	// These are indexed by node.
	hosts   []sut.Host
	threads []*slow.Thread
	disks   []*slow.Disk
	proxies []*faultynet.Proxy
}

func openTestbed(f fault) (*testbed, error) {
	b := &testbed{fault: f, link: faultynet.NewLink()}
	if err := ip("link set lo up; link add br0 type bridge; addr add %s/24 dev br0; link set br0 up", bridgeIP); err != nil {
		return nil, err
	}
	for node := range nodeCount {
		if err := b.addHost(node); err != nil {
			b.close()
			return nil, err
		}
	}
	return b, nil
}

// ip runs commands of ip(8), separated by semicolons, in the namespace of the calling thread.
func ip(format string, args ...any) error {
	script := fmt.Sprintf(format, args...)
	cmd := exec.Command("ip", "-batch", "-")
	cmd.Stdin = strings.NewReader(strings.ReplaceAll(script, ";", "\n") + "\n")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("ip %s: %w: %s", script, err, out)
	}
	return nil
}

// plugIn moves t to a new network namespace, and connects that to the bridge.
func plugIn(t *slow.Thread, node int) error {
	var threadID int
	err := t.Do(func() error {
		threadID = unix.Gettid()
		return unix.Unshare(unix.CLONE_NEWNET)
	})
	if err != nil {
		return fmt.Errorf("create a network namespace: %w", err)
	}
	err = ip("link add v%d type veth peer name eth0 netns %d; link set v%[1]d master br0 up", node, threadID)
	if err != nil {
		return err
	}
	return t.Do(func() error { return ip("link set lo up; addr add %s/24 dev eth0; link set eth0 up", nodeIP(node)) })
}

// addHost creates the host of a node. To delay a connection, the node advertises a proxy's address instead of its
// own.
func (b *testbed) addHost(node int) (err error) {
	t := slow.StartThread()
	b.threads = append(b.threads, t)
	if err := plugIn(t, node); err != nil {
		return err
	}
	h := sut.Host{ClientListen: nodeIP(node) + ":7201", PeerListen: nodeIP(node) + ":7101"}
	h.ClientAddr = h.ClientListen
	h.PeerAddr = h.PeerListen
	h.Start = t.Start
	switch {
	case b.fault.Kind == clientRTT:
		h.ClientAddr, err = b.addProxy(h.ClientListen)
	case b.fault.Kind == peerRTT:
		h.PeerAddr, err = b.addProxy(h.PeerListen)
	case b.fault.spec().disk:
		var d *slow.Disk
		d, err = slow.OpenDisk(t)
		if err == nil {
			b.disks = append(b.disks, d)
		}
	}
	b.hosts = append(b.hosts, h)
	return err
}

// addProxy starts a proxy in front of target, and returns its address.
func (b *testbed) addProxy(target string) (string, error) {
	p, err := faultynet.Open(faultynet.Config{
		Listen:     fmt.Sprint(bridgeIP, ":", 7001+len(b.proxies)),
		Target:     target,
		Upstream:   b.link,
		Downstream: b.link,
	})
	if err != nil {
		return "", err
	}
	b.proxies = append(b.proxies, p)
	return p.Addr(), nil
}

// inject applies the fault. If the fault has several stages, it returns once the last one has begun. It does
// nothing for the busy fault, whose processes the parent process starts.
func (b *testbed) inject(ctx context.Context, cluster *sut.Cluster, leader int) error {
	delay := b.fault.Delay
	switch b.fault.Kind {
	case clientRTT, peerRTT:
		b.link.Set(faults.LinkState{Delay: delay / 2}) // in each direction
	case fsyncAll:
		for _, d := range b.disks {
			d.SetDelay(delay)
		}
	case fsyncLeader:
		b.disks[leader].SetDelay(delay)
	case stallAll:
		for _, d := range b.disks {
			d.Stall(time.Now().Add(delay))
		}
	case leaderOff:
		// Unplug the host from the bridge first, so that no peer sees its connections close.
		unplugErr := ip("link set v%d nomaster", leader)
		killErr := cluster.Kill(leader)
		return errors.Join(unplugErr, killErr)
	case leaderFrozen:
		return cluster.Process(leader).Signal(unix.SIGSTOP)
	case leaderKilled:
		return cluster.Kill(leader)
	case leaderCut:
		x := (leader + 1) % nodeCount
		y := (leader + 2) % nodeCount
		return errors.Join(b.drop(leader, x, y), b.drop(x, leader), b.drop(y, leader))
	case diskDegrades:
		// The disk stalls for longer and longer, works for 1.5 s after each stall, and finally hangs.
		for _, stall := range []time.Duration{1100 * ms, 1900 * ms, 3300 * ms, 5800 * ms} {
			b.disks[leader].Stall(time.Now().Add(stall))
			wakeup.Sleep(ctx, stall+1500*ms)
		}
		b.disks[leader].Stall(time.Now().Add(time.Hour))
	case followerPauses:
		var err error
		// A follower is paused for longer and longer, and runs for 600 ms after each pause. Then the leader
		// freezes.
		follower := cluster.Process((leader + 1) % nodeCount)
		for _, pause := range []time.Duration{400 * ms, 800 * ms, 1500 * ms, 2500 * ms, 2500 * ms} {
			err = errors.Join(err, follower.Signal(unix.SIGSTOP))
			wakeup.Sleep(ctx, pause)
			err = errors.Join(err, follower.Signal(unix.SIGCONT))
			wakeup.Sleep(ctx, 600*ms)
		}
		return errors.Join(err, cluster.Process(leader).Signal(unix.SIGSTOP))
	case connectionsDropped:
		var err error
		for _, t := range b.threads {
			err = errors.Join(err, t.Do(dropPeerConnections))
		}
		return err
	}
	return nil
}

// dropPeerConnections routes the established peer connections of the calling thread's namespace to an
// unused address, like a firewall that has lost its state.
//
// A rule for each connection selects routing table 1, whose only route leads to unusedIP. New connections have
// other ports, so they work.
func dropPeerConnections() error {
	out, err := exec.Command("ss", "-Htn", "state", "established", "not", "dst", bridgeIP).Output()
	if err != nil {
		return fmt.Errorf("list connections: %w", err)
	}
	var rules strings.Builder
	for line := range strings.Lines(string(out)) {
		fields := strings.Fields(line) // two queue lengths, and two addresses
		_, local, _ := net.SplitHostPort(fields[2])
		peer, remote, _ := net.SplitHostPort(fields[3])
		fmt.Fprintf(&rules, "rule add to %s ipproto tcp sport %s dport %s table 1;", peer, local, remote)
	}
	return ip("neigh replace %s lladdr %s dev eth0 nud permanent; route add default via %[1]s table 1; %[3]s",
		unusedIP, unusedMAC, rules.String())
}

// drop sends a node's packets for other nodes to an unused MAC address. Unlike a blackhole route,
// this reports no error to the sender.
func (b *testbed) drop(from int, to ...int) error {
	var script strings.Builder
	for _, node := range to {
		fmt.Fprintf(&script, "neigh replace %s lladdr %s dev eth0 nud permanent;", nodeIP(node), unusedMAC)
	}
	return b.threads[from].Do(func() error { return ip("%s", script.String()) })
}

// heal removes the delays, and lets dropped connections resume.
func (b *testbed) heal() (err error) {
	b.link.Set(faults.LinkState{})
	for _, d := range b.disks {
		d.SetDelay(0)
	}
	if b.fault.Kind == connectionsDropped {
		for _, t := range b.threads {
			err = errors.Join(err, t.Do(func() error { return ip("route flush table 1") }))
		}
	}
	return err
}

func (b *testbed) close() {
	for _, p := range b.proxies {
		p.Close()
	}
	for _, d := range b.disks {
		d.Close()
	}
	for _, t := range b.threads {
		t.Close()
	}
}
