//go:build unix

package clients_test

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"os/signal"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
)

// runCandidate is the Go driver as a candidate (see style).
func runCandidate(t *testing.T, h *holder.Holder, config driverConfig) {
	terminated, stop := signal.NotifyContext(t.Context(), syscall.SIGTERM)
	defer stop()
	lead := func(ctx context.Context, l *holder.Lease) error {
		defer emit(driverEvent{Event: "stopped", Key: l.Key()})
		for ctx.Err() == nil {
			if err := l.Check(); err != nil {
				return err
			}
			if err := takeStep(config, l.Key(), l.Epoch()); err != nil {
				return err
			}
		}
		return nil
	}
	var elections sync.WaitGroup
	defer elections.Wait()
	for _, key := range config.Candidate.Keys {
		elections.Go(func() {
			err := h.Run(t.Context(), key, lead, holder.WithReacquire())
			if terminated.Err() == nil {
				log.Fatalf("the election for %s has ended: %v", key, err)
			}
		})
	}

	<-terminated.Done()
	emit(driverEvent{Event: "stopping"})
	ctx, cancel := context.WithTimeout(t.Context(), time.Duration(config.TimeoutMs)*time.Millisecond)
	defer cancel()
	if err := h.Shutdown(ctx); err != nil {
		log.Print(err)
	}
}

// runSupervised is the Go driver as the command of "leasenode lock".
func runSupervised(t *testing.T, config driverConfig) {
	terminated, stop := signal.NotifyContext(t.Context(), syscall.SIGTERM)
	defer stop()
	context.AfterFunc(terminated, func() { emit(driverEvent{Event: "stopping"}) })
	epoch, err := strconv.ParseUint(os.Getenv("LEASENODE_EPOCH"), 10, 64)
	require.NoError(t, err)
	for terminated.Err() == nil {
		require.NoError(t, takeStep(config, os.Getenv("LEASENODE_KEY"), epoch))
	}
}

func takeStep(config driverConfig, key string, epoch uint64) error {
	conn, err := net.Dial("tcp", fmt.Sprint("127.0.0.1:", config.Candidate.ResourcePort))
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := json.NewEncoder(conn).Encode(step{Key: key, Epoch: epoch, PID: os.Getpid()}); err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, conn)
	return err
}
