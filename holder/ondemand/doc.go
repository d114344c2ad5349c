// Package ondemand places keys on the replicas of a service, keeps them balanced, and tells each
// replica where a key is. A key is activated by a request, or is listed as always active. Start with
// [Config] and [Replica.Resolve], or with the program in examples/counter.
// To route HTTP requests, use "leasenode proxy", which is built on it.
//
// To share a fixed set of keys among workers, see docs/guides/partitions.md. The names for that are stable: [New],
// [Store], [Hook], [Replica.Shutdown], [Replica.Metrics], the field Keys of [Metrics], and the fields Service, Keys, Holder
// and Work of [Config]. The rest of the API is unstable and may change in any release.
//
// # Terms
//
//   - A peer is another replica of the same service.
//   - A key is free if it has no owner, and listed if it is in [Config.Keys].
//   - A caller is code that is using a key on its owner, from [Replica.Resolve] until [Route.Done].
//     It is a request, which is long once it has run for 500 ms, or a stream, which never ends; see [Route.Stream].
//   - To cut a caller is to end its [Route.Context]. [Route.Check] fails from then on.
//   - A hook is one of your functions [Config.Start], [Config.Work] and [Config.Stop].
//   - A replica offers a running key to a peer, which accepts with a claim. It assigns a free key.
//   - A replica is suspect if several different keys in a row have failed on it. It then tries one listed key at a time,
//     until that has run for 10 s, or twice as long as any work that has failed within 35 s of its start.
//   - To drain a replica is to give up all its keys, usually before a shutdown.
//
// # Life cycle
//
// A replica acquires a free key, calls [Config.Start], and lets callers use the key concurrently. The key stops when
// it has been idle for [Config.IdleTimeout], a full replica needs its place for another key, it moves to a peer, the
// replica drains, or its lease is lost.
//
// To stop a key, the replica admits no more callers, cancels and waits for those that remain, calls [Config.Stop],
// and releases the lease. Only then can it acquire the key again.
//
// If a lease is not renewed in time, it is fenced: the contexts of the current callers end, and new callers wait. If
// a later renewal succeeds, no other replica has owned the key, so the state is kept and only [Config.Work] restarts.
// There is no time limit. If the lease has expired, but nobody has taken the key, it stops and starts again on the same
// replica. Peers that have shared the outage leave it 3 s for that. See also
// [Config.StopWhenFenced] and [Config.Lifetime].
//
// # Moves
//
// A move tries to stop a key at a moment when that interrupts no caller, without making new callers wait for long.
// There are three steps:
//
//  1. The key keeps serving until it has no long caller, for up to [Config.DrainTimeout].
//  2. New callers wait for up to 500 ms, while the current ones finish. If a current caller becomes long, and
//     DrainTimeout has not passed, the move returns to step 1.
//  3. The key stops. The remaining callers are cut.
//
// If a key's long callers always overlap, step 1 finds no such moment. So if two of up to 5 s have left no gap during
// the move, new callers also wait in the last 5 s of DrainTimeout. Slower callers may still be cut.
//
// A move does not wait for a stream.
//
// In [ModeNormal], a move that nobody needs gets 2 min instead of a shorter DrainTimeout. For balance, that counts from
// the beginning of the oldest request. For a priority, it counts from the claim, and streams are awaited too.
//
// # Preparation
//
// A peer calls [Config.Prepare] before it claims a key, and claims only as many at a time as it can start without
// queueing them. The move begins only then.
//
// The owner does not wait for that if it stops the key for another reason, is in [ModeEvacuating], or has used up three
// quarters of the time for its drain. The key then goes to the same peer, whose Prepare is canceled.
//
// A drain also moves a key without waiting if it has a long caller, or if [Replica.HandOver] keeps it, so as not to
// miss a moment without callers. A peer prepares it for as long as it has to stay.
//
// # Placement
//
// Each replica publishes how many keys it has. A free key starts on the replica that needs it, unless that replica
// has more than its share or cannot serve.
//
// A replica above the mean moves keys to the peer with the fewest. Suppose that three replicas have 110, 100 and 90
// keys. The first has a "lead" of 20 keys over the last, which is 20 % of the mean. Balancing starts when a lead has
// exceeded 15 % for 3 s. A lead of a single key never counts.
//
// Keys without callers move first. Keys with long callers or streams, which a move may cut, have stricter limits:
//
//	keys                           move until the lead is   most moves per second
//	all                            5 % of the mean          50 + 5 % of the replica's keys
//	with long callers or streams   15 % of the mean         5 + 2.5 % of the replica's keys
//
// Keys with several long callers at once move last, because they are the most likely to have a caller cut.
//
// # Priorities
//
// Listed keys are balanced only among the replicas with the same [Config.Priority]. They move to a higher priority once
// that has been healthy for 10 s, and a drain gives them to the highest. A free key starts as without priorities, so a
// takeover never waits for a preferred replica. A replica that gives up a key after a failure waits for up to 500 ms
// for the highest priority to ask for it.
//
// A handover that lasts less than 16 min doubles the owner's next wait, unless the peer has shut down in good order. See
// also [Replica.SuspendPriority].
//
// # Commands
//
// [Inspect] shows the replicas of a service. A [Guest] asks them for moves.
//
// # Guarantees
//
// At most one replica owns a key, because each key is an ordinary lease; see package holder.
// A wrong member list only delays or misplaces keys.
// Exclusive work must still call [Route.Check] and pass the epoch to the resource. The address of a
// remote owner is only a hint: the receiver must call [Replica.Local] before it serves the key.
//
// # Limitations
//
// Keys are balanced by count, not by load. A key is never released under
// running code, so a hook or caller that ignores its context keeps the key unavailable. Every key
// leaves a record in the cluster: authenticate requests before you resolve their keys, or see [Config.SpareKeys].
package ondemand
