// Package client is the Go client for a leasenode cluster.
//
// [Dial] returns a [Client], which implements [lease.Store] and [lease.Watcher]. It finds the
// leader, retries and hedges requests, and waits for keys. [Client.Observe] follows the owner of
// one key, and methods such as [Client.Status] and [Client.ChangeMember] administer the cluster.
//
// A Client neither renews leases nor tracks their deadlines. To own keys, pass it to
// [github.com/leasenode/leasenode/holder.New].
//
// Calls retry until their context ends, so give them a deadline; docs/internals/client-retries.md has the
// rules. The package links no consensus or storage code.
//
// # Terms
//
// A call consists of attempts, each of which is one request to one node. A node serves an attempt if it returns
// a result or a definite rejection, such as that the key is held. Otherwise the attempt is unserved: either it
// was not applied ([lease.ErrUnavailable]), or it may have been, and its outcome is unknown
// ([lease.ErrOutcomeUnknown]).
//
// A retry replaces an unserved attempt. A hedge is an extra attempt that is sent while a slow one is still
// open. An attempt counts as slow, or overdue, after the hedge delay, which follows recent latencies.
//
// An acquire that waits for its key sends a series of polls: requests that the leader keeps in the key's queue
// for a limited time.
package client
