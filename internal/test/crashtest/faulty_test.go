package crashtest_test

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/chaos/faultydisk"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/node"
)

// serveFaulty is the main function of a node on a faulty disk, which SIGUSR1 makes hang, and SIGUSR2 makes fail. It
// returns the exit code.
func serveFaulty(args []string) int {
	id, dataDir, peerAddr, apiAddr, peerList := args[0], args[1], args[2], args[3], args[4]
	peers, err := node.ParsePeers(peerList)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	disk := faultydisk.New()
	states := map[os.Signal]faults.DiskState{syscall.SIGUSR1: faults.DiskHanging, syscall.SIGUSR2: faults.DiskFailing}
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGUSR1, syscall.SIGUSR2)
	go func() {
		for s := range signals {
			_ = disk.Set(states[s]) // both states are valid
		}
	}()
	deps := node.SystemDeps(hclog.New(&hclog.LoggerOptions{Name: id, Output: os.Stderr}))
	deps.OpenStores = func(cfg storage.Config) (*storage.Stores, error) {
		cfg.Wake = time.Tick(10 * time.Millisecond) // makes the watchdog for hung writes run 10 times as fast
		return disk.Open(cfg)
	}
	cfg := node.Config{
		ID:       id,
		DataDir:  dataDir,
		PeerAddr: peerAddr,
		APIAddr:  apiAddr,
		Cluster:  peers,
	}
	n, err := node.Open(context.Background(), cfg, deps)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return node.ExitCode(err)
	}
	<-n.Done()
	return node.ExitCode(n.Err())
}
