package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/leasenode/leasenode/bench/internal/measure"
)

// MaxSessions is the maximum number of ZooKeeper sessions, and connections, that callers share.
const MaxSessions = 64

// ZooKeeper is a set of ZooKeeper sessions. It is safe for concurrent use.
type ZooKeeper struct {
	conns []*zk.Conn
	keys  *keys
}

// silent drops what the client logs.
type silent struct{}

func (silent) Printf(string, ...any) {}

// sessionTimeout is how long ephemeral nodes outlive a silent session.
const sessionTimeout = 20 * time.Second

// DialZooKeeper opens sessions round-robin over the addresses, and creates the parent node of their keys.
func DialZooKeeper(ctx context.Context, target Target, sessions int) (*ZooKeeper, error) {
	z := &ZooKeeper{keys: newKeys(target.OrderedKeys)}
	addrs := target.Addrs
	for i := range sessions {
		conn, events, err := zk.Connect([]string{addrs[i%len(addrs)]}, sessionTimeout, zk.WithLogger(silent{}),
			zk.WithLogInfo(false))
		if err != nil {
			return nil, errors.Join(fmt.Errorf("connect to ZooKeeper: %w", err), z.Close())
		}
		z.conns = append(z.conns, conn)
		if err := awaitSession(ctx, events); err != nil {
			return nil, errors.Join(err, z.Close())
		}
	}

	if err := z.createParent(z.keys); err != nil {
		return nil, errors.Join(err, z.Close())
	}
	return z, nil
}

// createParent creates the node of which keys are the children.
func (z *ZooKeeper) createParent(keys *keys) error {
	root := "/" + strings.TrimSuffix(keys.prefix, "/")
	if _, err := z.conns[0].Create(root, nil, 0, zk.WorldACL(zk.PermAll)); err != nil {
		return fmt.Errorf("create %s in ZooKeeper: %w", root, err)
	}
	// A lagging member must see the root before a child is created through it.
	for _, conn := range z.conns {
		if _, err := conn.Sync(root); err != nil {
			return fmt.Errorf("sync ZooKeeper: %w", err)
		}
	}
	return nil
}

// awaitSession waits until the session is established. Later events are dropped.
func awaitSession(ctx context.Context, events <-chan zk.Event) error {
	for {
		select {
		case event := <-events:
			if event.State == zk.StateHasSession {
				return nil
			}
		case <-ctx.Done():
			return fmt.Errorf("wait for a session with ZooKeeper: %w", context.Cause(ctx))
		}
	}
}

// Close closes the sessions, which deletes their ephemeral nodes.
func (z *ZooKeeper) Close() error {
	var closing sync.WaitGroup
	for _, conn := range z.conns {
		closing.Go(conn.Close) // waits up to a second for a response
	}
	closing.Wait()
	return nil
}

func (z *ZooKeeper) connOf(caller int) *zk.Conn { return z.conns[caller%len(z.conns)] }

// Acquire creates distinct ephemeral nodes. Such a node is ZooKeeper's equivalent of a lease: it is deleted when
// its session ends.
func (z *ZooKeeper) Acquire() measure.Call {
	return func(_ context.Context, caller int) error { return z.create(caller, z.keys.next()) }
}

func (z *ZooKeeper) create(caller int, key string) error {
	_, err := z.connOf(caller).Create("/"+key, []byte(owner(caller)), zk.FlagEphemeral, zk.WorldACL(zk.PermAll))
	return err
}

// Fill acquires n more keys.
func (z *ZooKeeper) Fill(ctx context.Context, n int) error {
	_, err := createAll(ctx, preparers, n, func(ctx context.Context, caller int) (struct{}, error) {
		return struct{}{}, cmp.Or(ctx.Err(), z.create(caller, z.keys.next()))
	})
	return err
}

// ContinueKeys makes z acquire its keys among those of other.
func (z *ZooKeeper) ContinueKeys(other *ZooKeeper) { z.keys = other.keys }
