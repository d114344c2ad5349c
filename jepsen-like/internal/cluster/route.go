package cluster

import (
	"time"

	"github.com/leasenode/leasenode/internal/base/portblock"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/chaos/faultynet"
)

// Route is a set of proxies through which clients reach the nodes. Its slices are in node order.
type Route struct {
	upstream, downstream []*faultynet.Link // the faults toward each node, and back
	apis                 []*faultynet.Proxy
	ports                *portblock.Block // nil if the ports are the cluster's
}

// openRoute starts a route's proxies, on one address per node.
func (w *network) openRoute(r *Route, listen []string) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for node := range w.addrs.apis {
		upstream := faultynet.NewLink()
		downstream := faultynet.NewLink()
		r.upstream = append(r.upstream, upstream)
		r.downstream = append(r.downstream, downstream)
		api, err := faultynet.Open(faultynet.Config{
			Listen:     listen[node],
			Target:     w.addrs.apis[node],
			Upstream:   upstream,
			Downstream: downstream,
		})
		if err != nil {
			return err
		}
		r.apis = append(r.apis, api)
	}
	w.routes = append(w.routes, r)
	return nil
}

// OpenRoute returns a route for one client, so that [Cluster.Partition] can cut off that client
// alone. It is closed with the cluster.
func (c *Cluster) OpenRoute() (*Route, error) {
	ports, err := portblock.Claim()
	if err != nil {
		return nil, err
	}
	r := &Route{ports: ports}
	listen, err := ports.Addrs(c.Nodes())
	if err == nil {
		err = c.network.openRoute(r, listen)
	}
	if err != nil {
		r.close()
		return nil, err
	}
	return r, nil
}

// Partition cuts off the client that uses r, until heal is called.
//
// Cutting r is not enough: the nodes advertise the addresses of a shared route, and the client would switch
// to those. So the shared route is cut too. Other clients may be using it, so its connections are also reset
// repeatedly, which sends those clients back to their own routes without waiting for a timeout.
func (c *Cluster) Partition(r *Route) (heal func()) {
	set := func(own, advertised faults.LinkState) {
		for node := range c.Nodes() {
			r.set(node, own)
			c.network.advertised.set(node, advertised)
		}
	}
	set(faults.LinkState{Cut: true}, faults.LinkState{Cut: true, ResetEvery: 50 * time.Millisecond})
	return func() { set(faults.LinkState{}, faults.LinkState{}) }
}

// Endpoints returns the client addresses.
func (r *Route) Endpoints() (all []string) {
	for _, p := range r.apis {
		all = append(all, p.Addr())
	}
	return all
}

func (r *Route) set(node int, state faults.LinkState) {
	r.upstream[node].Set(state)
	r.downstream[node].Set(state)
}

func (r *Route) close() {
	for _, p := range r.apis {
		p.Close()
	}
	if r.ports != nil {
		_ = r.ports.Close()
	}
}
