package client_test

import (
	"context"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// Pass the client to a holder, which renews leases and tracks their deadlines.
func ExampleDial() {
	endpoints, stop := startExampleCluster() // such as 10.0.0.1:7201, 10.0.0.2:7201, 10.0.0.3:7201
	defer stop()
	c, err := client.Dial(endpoints)
	if err != nil {
		panic(err)
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	h, err := holder.New(c, holder.Config{Owner: "replica-1", TTL: 10 * time.Second})
	if err != nil {
		panic(err)
	}
	defer h.Close()
	err = h.Run(ctx, "scheduler", func(_ context.Context, l *holder.Lease) error {
		fmt.Println("leading with epoch", l.Epoch())
		return nil
	})
	if err != nil {
		panic(err)
	}
	// Output: leading with epoch 1
}

// Look up the owner of a key to route a request to it.
func ExampleClient_Get() {
	endpoints, stop := startExampleCluster() // such as 10.0.0.1:7201, 10.0.0.2:7201, 10.0.0.3:7201
	defer stop()
	c, err := client.Dial(endpoints)
	if err != nil {
		panic(err)
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()

	_, err = c.Acquire(ctx, lease.AcquireRequest{
		Key: "orders/7", Owner: "replica-1", TTL: time.Minute,
		Attributes: map[string]string{"addr": "10.0.1.5:8080"},
	})
	if err != nil {
		panic(err)
	}

	result, err := c.Get(ctx, lease.GetRequest{Key: "orders/7"})
	if err != nil {
		panic(err)
	}
	if result.Remaining > 0 {
		fmt.Println(result.Record.Owner, "at", result.Record.Attributes["addr"])
	}
	// Output: replica-1 at 10.0.1.5:8080
}

// Follow an election without taking part in it.
func ExampleClient_Observe() {
	c, err := client.Dial([]string{"10.0.0.1:7201", "10.0.0.2:7201", "10.0.0.3:7201"})
	if err != nil {
		panic(err)
	}
	defer c.Close()
	for result, err := range c.Observe(context.Background(), "scheduler") {
		switch {
		case err != nil:
			panic(err)
		case result.Remaining == 0:
			fmt.Println("no leader")
		default:
			fmt.Println("leader:", result.Record.Owner)
		}
	}
}

func ExampleWithTLS() {
	files := client.TLSFiles{Cert: "client.crt", Key: "client.key", CA: "ca.crt"}
	c, err := client.Dial([]string{"n1.example.com:7201"}, client.WithTLS(files))
	if err != nil {
		panic(err)
	}
	defer c.Close()
}
