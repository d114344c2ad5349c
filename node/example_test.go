package node_test

import (
	"context"
	"log"
	"os"
	"os/signal"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/node"
)

// Run a single-node cluster until the process is interrupted.
func Example() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	cfg := node.Config{
		ID:       "n1",
		DataDir:  "n1.leasenode",
		PeerAddr: "127.0.0.1:7101",
		APIAddr:  "127.0.0.1:7201",
		Cluster:  []node.Peer{{ID: "n1", Addr: "127.0.0.1:7101"}},
	}
	// On the first start, Open blocks until you run "leasenode init".
	n, err := node.Open(ctx, cfg, node.SystemDeps(hclog.Default()))
	if err != nil {
		log.Print(err)
		return
	}
	defer n.Close()
	select {
	case <-ctx.Done():
	case <-n.Done():
		log.Print(n.Err())
	}
}
