package main

import (
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
)

// startWatchers starts the clients that record every change of a key, and stores them in t.watchers. They get
// one connection that can use any node, and one to each single node. closeAll stops them and closes the
// connections.
func (t *chaosRun) startWatchers(endpoints []string) (closeAll func(), err error) {
	var clients []*client.Client
	closeAll = func() {
		if t.watchers != nil {
			t.watchers.Stop()
		}
		for _, client := range clients {
			_ = client.Close()
		}
	}

	dial := func(endpoints ...string) (*client.Client, error) {
		c, err := client.Dial(endpoints, client.WithFixedEndpoints())
		if err == nil {
			clients = append(clients, c)
		}
		return c, err
	}

	anyNode, err := dial(endpoints...)
	o := workload.WatchOptions{Seed: t.seed, Any: anyNode, Now: t.now, Sink: t.recorder}
	for i, endpoint := range endpoints {
		oneNode, dialErr := dial(endpoint)
		if dialErr != nil {
			err = dialErr
		}
		o.Endpoints = append(o.Endpoints, workload.WatchEndpoint{Node: t.nodeClients[i].Node, Watcher: oneNode})
	}
	if err != nil {
		closeAll()
		return nil, err
	}
	t.watchers = workload.StartWatchers(o)
	return closeAll, nil
}
