package fileguard

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/base/atomicfile"
)

// Guard is a [guard.Guard] that stores tokens in a directory. Any number of Guards and processes
// can share the directory. A Guard retains about 200 bytes of memory for each key it has seen.
type Guard struct {
	dir string

	mu   sync.Mutex
	keys map[string]*keyState
}

var _ guard.Guard = (*Guard)(nil)

// keyState is a Guard's state for one key. The channels have capacity 1 and act as cancelable
// mutexes.
type keyState struct {
	writing chan struct{}
	raising chan struct{}
	// durable is the newest epoch that this Guard has synced. An epoch read from the file may not
	// be durable if its writer was killed before syncing. raising guards this field.
	durable uint64
}

// Open returns a Guard that stores tokens in dir. It creates dir and its parents if necessary.
func Open(dir string) (*Guard, error) {
	if err := atomicfile.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("create guard directory: %w", err)
	}
	return &Guard{dir: dir, keys: map[string]*keyState{}}, nil
}

// Do implements [guard.Guard]. Writes for the same key are serialized, even with equal tokens.
// write is responsible for syncing its own data.
//
// A newer token takes effect before Do waits for the write lock, so an older owner that keeps
// writing cannot starve a newer one.
func (g *Guard) Do(ctx context.Context, token guard.Token, write func(context.Context) error) error {
	if err := token.Validate(); err != nil {
		return err
	}
	key := g.key(token.Key)
	if err := g.raise(ctx, key, token); err != nil {
		return err
	}
	unlock, err := g.lock(ctx, key.writing, g.path(token.Key, ".write"))
	if err != nil {
		return err
	}
	defer unlock()
	newest, err := readToken(g.path(token.Key, ".token"), token.Key)
	if err != nil {
		return err
	}
	if err := token.CheckAgainst(newest); err != nil {
		return err
	}
	return write(ctx)
}

func (g *Guard) key(name string) *keyState {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.keys[name] == nil {
		g.keys[name] = &keyState{writing: make(chan struct{}, 1), raising: make(chan struct{}, 1)}
	}
	return g.keys[name]
}

// raise checks token and durably records it as the newest.
func (g *Guard) raise(ctx context.Context, key *keyState, token guard.Token) error {
	unlock, err := g.lock(ctx, key.raising, g.path(token.Key, ".raise"))
	if err != nil {
		return err
	}
	defer unlock()
	path := g.path(token.Key, ".token")
	newest, err := readToken(path, token.Key)
	if err != nil {
		return err
	}
	if err := token.CheckAgainst(newest); err != nil {
		return err
	}
	if newest == token.Epoch && key.durable == token.Epoch {
		return nil
	}
	if err := writeToken(path, token); err != nil {
		return fmt.Errorf("persist epoch %d of %q: %w", token.Epoch, token.Key, err)
	}
	key.durable = token.Epoch
	return nil
}

// path returns the path of one of key's files. Keys are hashed because they may contain characters
// that file systems reject or treat as equal.
func (g *Guard) path(key, suffix string) string {
	hash := sha256.Sum256([]byte(key))
	return filepath.Join(g.dir, hex.EncodeToString(hash[:])+suffix)
}

// lock acquires the in-process semaphore, then the file lock at path. It returns a function that
// releases both.
func (g *Guard) lock(ctx context.Context, sem chan struct{}, path string) (unlock func(), err error) {
	select {
	case sem <- struct{}{}:
	case <-ctx.Done():
		return nil, lockWaitError(ctx, path)
	}
	f, err := lockFile(ctx, path)
	if err != nil {
		<-sem
		return nil, err
	}
	return func() {
		_ = f.Close() // releases the lock; nothing was written
		<-sem
	}, nil
}

func lockFile(ctx context.Context, path string) (*os.File, error) {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	backoff := retry.Doubling(time.Millisecond, 10*time.Millisecond)
	for n := 0; ; n++ {
		locked, err := tryLock(f)
		if locked {
			return f, nil
		}
		if err != nil {
			return nil, errors.Join(err, f.Close())
		}
		if !backoff.Sleep(ctx, n) {
			return nil, errors.Join(lockWaitError(ctx, path), f.Close())
		}
	}
}

func lockWaitError(ctx context.Context, path string) error {
	return fmt.Errorf("wait for lock %s: %w", path, context.Cause(ctx))
}
