package crashtest_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/node"
)

// faultyBackend is a disk whose writes hang for ever, or fail, once told so.
type faultyBackend struct {
	storage.Backend
	hangs, fails *atomic.Bool
}

func (m faultyBackend) Write(c storage.LogChange) error {
	if m.hangs.Load() {
		select {}
	}
	if m.fails.Load() {
		return errors.New("input/output error (made up)")
	}
	return m.Backend.Write(c)
}

// serveFaulty runs a node on a faulty disk until it is killed. args are its name,
// directory, peer and API address, the list of all nodes, and how its log is kept.
func serveFaulty(args []string) int {
	peers, err := node.ParsePeers(args[4])
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	var hangs, fails atomic.Bool
	signals := make(chan os.Signal, 1)
	signal.Notify(signals, syscall.SIGUSR1, syscall.SIGUSR2)
	go func() {
		for s := range signals {
			hangs.Store(s == syscall.SIGUSR1)
			fails.Store(s == syscall.SIGUSR2)
		}
	}()
	parts := node.SystemDeps(hclog.New(&hclog.LoggerOptions{Name: args[0], Output: os.Stderr}))
	parts.OpenStores = func(cfg storage.Config) (*storage.Stores, error) {
		cfg.Wake = time.Tick(10 * time.Millisecond) // the watchdog's minute takes 6 s
		cfg.Wrap = func(m storage.Backend) storage.Backend { return faultyBackend{m, &hangs, &fails} }
		return storage.Open(cfg)
	}
	cfg := node.Config{ID: args[0], DataDir: args[1], PeerAddr: args[2], APIAddr: args[3], Cluster: peers, LogStore: storage.LogKind(args[5])}
	n, err := node.Open(context.Background(), cfg, parts)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		return node.ExitCode(err)
	}
	<-n.Done()
	return node.ExitCode(n.Err())
}
