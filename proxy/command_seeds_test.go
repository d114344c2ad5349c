//go:build unix

package proxy_test

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// [TestDatabaseSeeds] runs these commands of an operator beside the other faults.

func execFaults() []seededFault {
	return []seededFault{
		{"exec", editing(execNote)},
		{"exec killed", nemesis.killExec},
	}
}

func moveFaults() []seededFault {
	return []seededFault{
		{"move", func(n nemesis, owner *notesReplica, key string) bool {
			return n.switchOver(owner, key, time.Minute) == nil
		}},
		{"move killed", func(n nemesis, owner *notesReplica, key string) bool {
			return n.switchOver(owner, key, upTo(n.random, 300*time.Millisecond)) == context.DeadlineExceeded
		}},
	}
}

// operatorCommand is a process that takes part in the replicas' handovers.
type operatorCommand struct {
	nemesis
	store  *leasetest.Faulty
	holder *holder.Holder
	guest  *ondemand.Guest
}

func (n nemesis) beginCommand(ttl time.Duration) operatorCommand {
	store := leasetest.NewFaulty(n.memory)
	h, err := holder.New(store, holder.Config{TTL: ttl, Clock: n.clock, Logger: slog.New(slog.DiscardHandler)})
	assert.NoError(n, err)
	return operatorCommand{n, store, h, ondemand.Join(store, n.config.Service, h.Owner())}
}

func (c operatorCommand) exit() {
	c.guest.Leave()
	c.holder.Close()
}

func (c operatorCommand) kill() { c.store.Partition() }

// take asks the key's owner for a handover.
func (c operatorCommand) take(ctx context.Context, key string) (*holder.Lease, error) {
	var asking sync.WaitGroup
	defer asking.Wait()
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	var once sync.Once
	return c.holder.Await(ctx, c.config.Service+"/"+key, holder.WithWaitObserver(func(held lease.HeldError) {
		once.Do(func() { asking.Go(func() { _ = c.guest.Request(ctx, held.Record.Key, held.Record.Owner) }) })
	}))
}

// killExec kills a command while it waits for the key, or after it has got it.
func (n nemesis) killExec(_ *notesReplica, key string) (hadKey bool) {
	c := n.beginCommand(n.config.TTL)
	defer c.exit()
	defer c.kill()
	// A handover takes milliseconds or, after a stream was cut, the grace period.
	longest := pick(n.random, []time.Duration{500 * time.Millisecond, 3 * n.config.GracePeriod})
	alive, cancel := context.WithCancel(n.Context())
	defer cancel()
	early := time.AfterFunc(upTo(n.random, longest), func() {
		c.kill()
		cancel()
	})
	defer early.Stop()
	_, err := c.take(alive, key)
	return err == nil
}

// switchOver hands a key to another replica. The command is killed after its lifetime.
func (n nemesis) switchOver(owner *notesReplica, key string, lifetime time.Duration) error {
	target := n.anyReplica(n.random)
	for target == owner {
		target = n.anyReplica(n.random)
	}
	// After several faults, its probation would outlast all attempts. A new process has none.
	if health := target.health(); strings.Contains(health, "recovering") {
		n.Logf("restarting %s: %s", target.name, health)
		replacing(func(r *notesReplica) { r.signal() })(n, target, key)
		return errors.New("the target was on probation")
	}
	c := n.beginCommand(n.config.TTL)
	defer c.exit()
	ctx, cancel := context.WithTimeout(n.Context(), lifetime)
	defer cancel()
	death := time.AfterFunc(lifetime, c.kill)
	defer death.Stop()
	_, err := c.guest.Move(ctx, n.config.Service+"/"+key, target.name+":80")
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return err
}
