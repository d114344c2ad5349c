package holdermetrics_test

import (
	"context"
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/holdermetrics"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

func ExampleNewCollector() {
	store := leasetest.NewMemory(lease.NewSystemClock()) // in production, use client.Dial
	h, err := holder.New(store, holder.Config{Owner: "replica-1", TTL: 10 * time.Second})
	if err != nil {
		panic(err)
	}
	defer h.Close()
	registry := prometheus.NewRegistry()
	registry.MustRegister(holdermetrics.NewCollector(h))

	_, err = h.Acquire(context.Background(), "orders/7")
	if err != nil {
		panic(err)
	}
	families, err := registry.Gather()
	if err != nil {
		panic(err)
	}
	for _, family := range families {
		if family.GetName() == "leasenode_holder_leases_held" {
			fmt.Println(family.GetName(), family.GetMetric()[0].GetGauge().GetValue())
		}
	}
	// Output: leasenode_holder_leases_held 1
}
