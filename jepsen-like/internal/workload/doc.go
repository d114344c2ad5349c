// Package workload generates load during a chaos or simulation run, and records the results. It
// uses only the client API.
//
//   - [Clients] sends random operations through [Direct] connections. They depend on the seed and,
//     for epochs and retries, on previous responses.
//   - [Hold], [HoldMany] and [Elect] hold leases with package holder, and write to a fenced
//     [Resource].
//   - [Administer] evicts holders and retires their keys.
//   - [StartWatchers] records watch events.
//   - [Probe] measures recovery times.
//   - [Scan] parses the line protocol of package reporter, and [Ledger] turns it into local views.
//
// Holders use the library unmodified, so their requests are not recorded. Their grants appear in
// their own reports and in the cluster's final state.
package workload
