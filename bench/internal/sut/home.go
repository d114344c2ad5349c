package sut

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/leasenode/leasenode/bench/internal/proc"
	"github.com/leasenode/leasenode/bench/internal/slow"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
)

// Home says where and how a cluster runs: in which directory, on which hosts, and with which delays. The functions
// that start a system call [Home.newCluster] to get a directory and addresses for each member.
type Home struct {
	// Dir is a directory on the storage to measure.
	Dir string
	// Hosts has one host for each member of etcd or leasenode. If it is nil, the members run on
	// the loopback interface.
	Hosts []Host
	// Delays apply to members on the loopback interface.
	Delays slow.Delays
	// Cores limits the CPU time of each member, which needs root. Zero means no limit.
	Cores float64
	// EtcdElectionTimeout replaces etcd's default, unless it is zero.
	EtcdElectionTimeout time.Duration
	tls                 tlsfiles.Files
}

// limitPeriod is so short that a CPU limit acts like a slow processor, and not like pauses.
const limitPeriod = 10 * time.Millisecond

// Host is the environment of one member, such as a network namespace.
type Host struct {
	// The member listens on ClientListen and PeerListen, and tells others to connect to ClientAddr and PeerAddr.
	// The two pairs differ if there is a proxy in between.
	ClientAddr, PeerAddr     string
	ClientListen, PeerListen string
	// Start starts a process on the host.
	Start func(proccluster.Command) (*proccluster.Process, error)
}

// WithTLS returns a home inside h whose clusters of etcd and leasenode use mutual TLS, with clients
// and between members. One certificate names all members, and serves the clients, too.
func (h Home) WithTLS() (Home, error) {
	dir, err := filepath.Abs(filepath.Join(h.Dir, "tls"))
	if err != nil {
		return Home{}, err
	}
	request := certs.Request{Name: "bench", Hosts: []string{"127.0.0.1"}}
	for i := range members {
		request.Hosts = append(request.Hosts, proccluster.NodeID(i))
	}
	caErr := certs.CreateCA(dir, time.Now())
	issueErr := certs.Issue(dir, request, time.Now())
	if err := errors.Join(caErr, issueErr); err != nil {
		return Home{}, fmt.Errorf("create certificates: %w", err)
	}
	cert, key := certs.Paths(dir, request.Name)
	return Home{Dir: dir, tls: tlsfiles.Files{Cert: cert, Key: key, CA: filepath.Join(dir, certs.CAFile)}}, nil
}

// member holds the directory and addresses of a member.
type member struct {
	name string
	dir  string
	// client and peer are the advertised addresses. election is a third one, which ZooKeeper uses for elections
	// and leasenode for metrics.
	client, peer, election string
	// clientListen and peerListen differ from client and peer behind a proxy.
	clientListen, peerListen string
}

// newCluster allocates a cluster's directories and ports. The caller must start or close it.
func (h Home) newCluster(system string) (*Cluster, []member, error) {
	ports, err := portblock.Claim()
	if err != nil {
		return nil, nil, fmt.Errorf("create %s cluster: %w", system, err)
	}
	c := &Cluster{name: system, ports: ports, tls: h.tls, hosts: h.Hosts}
	places, err := h.placeMembers(system, ports)
	if err == nil && h.Delays != (slow.Delays{}) {
		err = c.inject(h.Delays, places)
	}
	if err == nil && h.Cores > 0 {
		err = c.limit(h.Cores)
	}
	if err != nil {
		return nil, nil, errors.Join(fmt.Errorf("create %s cluster: %w", system, err), c.Close())
	}
	return c, places, nil
}

// limit creates a cgroup for each member.
func (c *Cluster) limit(cores float64) error {
	for range members {
		group, err := proc.NewCgroup(cores, limitPeriod)
		if err != nil {
			return err
		}
		c.cgroups = append(c.cgroups, group)
	}
	return nil
}

// inject sets up the delays. To slow the links between members, it starts a proxy in front of each member, and
// changes places so that the member advertises that proxy to its peers.
func (c *Cluster) inject(delays slow.Delays, places []member) (err error) {
	c.injector, err = slow.Open(delays)
	if err != nil {
		return err
	}
	if delays.RoundTrip == 0 {
		return nil
	}
	addrs, err := c.ports.Addrs(len(places))
	for i, addr := range addrs {
		places[i].peer = addr
		err = errors.Join(err, c.injector.Forward(slow.Route{Listen: addr, Target: places[i].peerListen}))
	}
	return err
}

// placeMembers creates a directory and chooses the addresses for each member.
func (h Home) placeMembers(system string, ports *portblock.Block) ([]member, error) {
	var places []member
	for i := range members {
		addrs, err := ports.Addrs(3) // client, peer and election
		if err != nil {
			return nil, err
		}
		name := proccluster.NodeID(i)
		dir, err := filepath.Abs(filepath.Join(h.Dir, system, name))
		if err == nil {
			err = os.MkdirAll(dir, 0o755)
		}
		if err != nil {
			return nil, err
		}
		host := Host{ClientAddr: addrs[0], ClientListen: addrs[0], PeerAddr: addrs[1], PeerListen: addrs[1]}
		if h.Hosts != nil {
			host = h.Hosts[i]
		}
		places = append(places, member{
			name:         name,
			dir:          dir,
			client:       host.ClientAddr,
			peer:         host.PeerAddr,
			election:     addrs[2],
			clientListen: host.ClientListen,
			peerListen:   host.PeerListen,
		})
	}
	return places, nil
}

// command returns a command that runs in the member's directory.
func (m member) command(name, path string, args ...string) proccluster.Command {
	return proccluster.Command{
		Name: name + " " + m.name,
		Path: path,
		Args: args,
		Dir:  m.dir,
		Log:  filepath.Join(m.dir, "log"),
	}
}
