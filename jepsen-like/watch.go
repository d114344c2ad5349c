package main

import (
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
)

// startWatchers watches all keys of the run. closeAll stops the watchers and closes their clients.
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

	// A failed dial sets err, which is checked after the last one.
	dial := func(endpoints ...string) *client.Client {
		client, failed := client.Dial(endpoints, client.WithFixedEndpoints())
		if failed != nil {
			err = failed
			return nil
		}
		clients = append(clients, client)
		return client
	}
	o := workload.WatchOptions{Seed: t.seed, Any: dial(endpoints...), Now: t.now, Sink: t.recorder}
	for i, endpoint := range endpoints {
		o.Endpoints = append(o.Endpoints, workload.WatchEndpoint{Node: t.direct[i].Node, Watcher: dial(endpoint)})
	}
	if err != nil {
		closeAll()
		return nil, err
	}
	t.watchers = workload.StartWatchers(o)
	return closeAll, nil
}
