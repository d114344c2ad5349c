package cluster

import (
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/chaos/faultynet"
)

// network holds the proxies through which all traffic to the nodes passes. A proxy forwards connections to
// one address. A link holds the faults of one direction, which the proxies apply.
//
// For example, n1 dials n2 through peers[0][1]. Its requests suffer the faults of links[0][1], and the
// responses those of links[1][0]. Clients use a [Route], which is a set of one proxy for each node's API.
type network struct {
	links [][]*faultynet.Link  // by sender and receiver
	peers [][]*faultynet.Proxy // by dialer and listener; nil where they are the same node
	addrs addresses
	// advertised is the route whose addresses the nodes report to clients.
	advertised *Route

	mu     sync.Mutex
	routes []*Route // including advertised
}

// addresses holds the listen addresses of the nodes and the proxies.
type addresses struct{ peers, apis, proxies []string }

// takeAddresses allocates the addresses for n nodes.
func takeAddresses(ports *portblock.Block, n int) (addresses, error) {
	// Each node has a peer and an API address. It also has n proxies: one for clients, and one for each other
	// node.
	all, err := ports.Addrs(2*n + n*n)
	if err != nil {
		return addresses{}, err
	}
	return addresses{peers: all[:n], apis: all[n : 2*n], proxies: all[2*n:]}, nil
}

func nodeName(i int) string { return fmt.Sprintf("n%d", i+1) }

// openNetwork starts the proxies. It cleans up after an error.
func openNetwork(addrs addresses) (*network, error) {
	n := len(addrs.peers)
	unused := addrs.proxies
	w := &network{addrs: addrs, advertised: &Route{}, links: make([][]*faultynet.Link, n), peers: make([][]*faultynet.Proxy, n)}
	for from := range n {
		w.peers[from] = make([]*faultynet.Proxy, n)
		for range n {
			w.links[from] = append(w.links[from], faultynet.NewLink())
		}
	}

	for from := range n {
		for to := range n {
			if from == to {
				continue
			}
			p, err := faultynet.Open(faultynet.Config{
				Listen:     unused[0],
				Target:     addrs.peers[to],
				Upstream:   w.links[from][to],
				Downstream: w.links[to][from],
			})
			if err != nil {
				w.close()
				return nil, err
			}
			w.peers[from][to] = p
			unused = unused[1:]
		}
	}

	// n addresses are left, for the clients' proxies.
	if err := w.openRoute(w.advertised, unused); err != nil {
		w.advertised.close()
		w.close()
		return nil, err
	}
	return w, nil
}

// proxiesOf returns the proxies in front of a node.
func (w *network) proxiesOf(node int) []*faultynet.Proxy {
	var proxies []*faultynet.Proxy
	for _, r := range w.allRoutes() {
		proxies = append(proxies, r.apis[node])
	}
	for from := range w.peers {
		if from != node {
			proxies = append(proxies, w.peers[from][node])
		}
	}
	return proxies
}

// dialFlag returns the value of a node's --dial flag, which makes it reach each peer through a proxy.
func (w *network) dialFlag(node int) string {
	var items []string
	for to, p := range w.peers[node] {
		if to != node {
			items = append(items, nodeName(to)+"="+p.Addr())
		}
	}
	return strings.Join(items, ",")
}

// down notifies a node's proxies that it has stopped listening.
func (w *network) down(node int) {
	for _, p := range w.proxiesOf(node) {
		p.Down()
	}
}

func (w *network) close() {
	for _, r := range w.allRoutes() {
		r.close()
	}
	for _, row := range w.peers {
		for _, p := range row {
			if p != nil {
				p.Close()
			}
		}
	}
}

func (w *network) allRoutes() []*Route {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.Clone(w.routes)
}

// SetLink implements [faults.Target].
func (c *Cluster) SetLink(from, to int, state faults.LinkState) {
	c.network.links[from][to].Set(state)
}

// SetClientLink implements [faults.Target]: both directions get the state.
func (c *Cluster) SetClientLink(node int, state faults.LinkState) {
	for _, r := range c.network.allRoutes() {
		r.set(node, state)
	}
}
