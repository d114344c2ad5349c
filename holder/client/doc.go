// Package client is the Go client for a leasenode cluster.
//
// [Dial] returns a [Client], which implements [lease.Store] and [lease.Watcher]. It finds the
// leader, retries and hedges requests, and waits for keys. [Client.Observe] follows the owner of
// one key, and methods such as [Client.Status] and [Client.ChangeMember] administer the cluster.
//
// A Client neither renews leases nor tracks their deadlines. To own keys, pass it to
// [github.com/leasenode/leasenode/holder.New].
//
// Calls retry until their context ends, so give them a deadline; docs/reference/write-a-client.md has the
// rules. The package links no consensus or storage code.
package client
