package cluster

import (
	"fmt"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/chaos/proxy"
)

// network holds a cluster's links and proxies.
type network struct {
	// links is indexed by sender and receiver, and peers by dialer and listener.
	links [][]*proxy.Link
	peers [][]*proxy.Proxy
	// toClients and fromClients are the links between all clients and a node.
	toClients, fromClients []*proxy.Link
	// clients are the gRPC proxies, and webs the HTTP proxies.
	clients, webs []*proxy.Proxy
}

// addresses holds the listen addresses of the nodes and the proxies.
type addresses struct{ peers, apis, webs, proxies []string }

// takeAddresses allocates the addresses for n nodes.
func takeAddresses(ports *portblock.Block, n int) (addresses, error) {
	all, err := ports.Addrs(3*n + n*n + n)
	if err != nil {
		return addresses{}, err
	}
	return addresses{peers: all[:n], apis: all[n : 2*n], webs: all[2*n : 3*n], proxies: all[3*n:]}, nil
}

func nodeName(i int) string { return fmt.Sprintf("n%d", i+1) }

// openNetwork starts the proxies. It cleans up after an error.
func openNetwork(at addresses) (*network, error) {
	n := len(at.peers)
	w := &network{links: make([][]*proxy.Link, n), peers: make([][]*proxy.Proxy, n)}
	for from := range n {
		w.peers[from] = make([]*proxy.Proxy, n)
		for range n {
			w.links[from] = append(w.links[from], proxy.NewLink())
		}
		w.toClients = append(w.toClients, proxy.NewLink())
		w.fromClients = append(w.fromClients, proxy.NewLink())
	}
	for from := range n {
		for to := range n {
			cfg := proxy.Config{Listen: at.proxies[from*n+to], Target: at.peers[to], Forth: w.links[from][to], Back: w.links[to][from]}
			if from == to { // the unused diagonal serves clients
				cfg.Target, cfg.Forth, cfg.Back = at.apis[to], w.fromClients[to], w.toClients[to]
			}
			p, err := proxy.Open(cfg)
			if err != nil {
				w.close()
				return nil, err
			}
			if from == to {
				w.clients = append(w.clients, p)
			} else {
				w.peers[from][to] = p
			}
		}
	}
	for node, addr := range at.webs {
		p, err := proxy.Open(proxy.Config{Listen: at.proxies[n*n+node], Target: addr, Forth: w.fromClients[node], Back: w.toClients[node]})
		if err != nil {
			w.close()
			return nil, err
		}
		w.webs = append(w.webs, p)
	}
	return w, nil
}

// proxiesOf returns the proxies in front of a node.
func (w *network) proxiesOf(node int) []*proxy.Proxy {
	proxies := []*proxy.Proxy{w.clients[node], w.webs[node]}
	for from := range w.peers {
		if from != node {
			proxies = append(proxies, w.peers[from][node])
		}
	}
	return proxies
}

// dialFlag returns the value of a node's --dial flag.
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
	for _, p := range slices.Concat(w.clients, w.webs) {
		p.Close()
	}
	for _, row := range w.peers {
		for _, p := range row {
			if p != nil {
				p.Close()
			}
		}
	}
}

// WebEndpoints returns the URLs of the HTTP proxies, in node order. It returns nil for chaosnode.
func (c *Cluster) WebEndpoints() []string {
	if c.cfg.Program != Leasenode {
		return nil
	}
	var urls []string
	for _, p := range c.network.webs {
		urls = append(urls, "http://"+p.Addr())
	}
	return urls
}

// SetLink implements [faults.Target].
func (c *Cluster) SetLink(from, to int, state faults.LinkState) {
	c.network.links[from][to].Set(state)
}

// SetClientLink implements [faults.Target]: both directions get the state.
func (c *Cluster) SetClientLink(node int, state faults.LinkState) {
	c.network.fromClients[node].Set(state)
	c.network.toClients[node].Set(state)
}
