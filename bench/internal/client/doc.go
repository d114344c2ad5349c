// Package client implements acquire, renew, read, watch and handoff for each system as a
// [measure.Call], using the system's usual client library with default settings.
//
// For etcd it covers both common patterns: a lease per key, which is equivalent to leasenode's, and
// a lease shared by many keys, which is cheaper but expires them together.
//
// Start reading at [Leasenode].
package client

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"
)

// ttl is longer than a run, so that no lease expires.
const ttl = time.Hour

// Connections is the maximum number of etcd or leasenode clients that callers share. An etcd client
// connects to every member; a leasenode client uses the leader.
const Connections = 4

// writeTimeout limits one write attempt during a failover.
const writeTimeout = 250 * time.Millisecond

// owner names a caller.
func owner(caller int) string { return fmt.Sprintf("owner-%d", caller) }

// keys generates keys that no other workload uses. It is safe for concurrent use.
type keys struct {
	prefix  string
	ordered bool
	made    atomic.Int64
}

func newKeys(ordered bool) *keys {
	return &keys{prefix: "bench-" + rand.Text()[:10] + "/", ordered: ordered}
}

func (k *keys) next() string { return k.numbered(k.made.Add(1)) }

// numbered returns key n. Unless the keys are ordered, it ends in a hash of 128 bits, as a tenant's key does.
func (k *keys) numbered(n int64) string {
	number := strconv.FormatInt(n, 10)
	if k.ordered {
		return k.prefix + number
	}
	hash := sha256.Sum256([]byte(number))
	return k.prefix + hex.EncodeToString(hash[:16])
}
