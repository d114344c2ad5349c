// Package holder lets a process own keys in a leasenode cluster. It acquires and renews leases, and
// decides locally when the process must stop acting as the owner.
//
// # Owning a key
//
// Connect with [github.com/leasenode/leasenode/holder/client.Dial] and pass the client to [New].
// The holder sees the cluster as a [lease.Store], so this package calls it "the store".
// One [Holder] per process is enough. Then run your work under a lease:
//
//	err := h.Run(ctx, "scheduler", func(ctx context.Context, l *holder.Lease) error {
//		return schedule(ctx, l.Epoch()) // ctx is canceled when the lease is no longer held
//	})
//
// For more control than [Holder.Run] offers, [Holder.Acquire] and [Holder.Await] return a [Lease]
// that is renewed in the background until you release it. [Lease.Check] reports whether it is still
// held, and [Lease.Epoch] is its fencing token. Call [Holder.Shutdown] before the process exits to
// release all leases.
//
// # Guarantees
//
// If Check returns nil, no other process has been granted the key since the lease began, and none
// will be before the lease's deadline. This assumes that clock rates differ by less than margin /
// TTL, and that the clock runs while the machine is suspended (see [NewClock]). Wall clocks are
// never used.
//
// # Limitations
//
// A process can be paused for any length of time between a Check and the action that follows, and a
// hypervisor can pause a machine without its clock noticing. To be safe in these cases, the
// resource must check the fencing token; see [github.com/leasenode/leasenode/holder/guard].
//
// # Testing
//
// A Holder works with any [lease.Store], including the in-memory store in
// [github.com/leasenode/leasenode/lease/leasetest]. This package links no network, consensus or
// storage code.
package holder
