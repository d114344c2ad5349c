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
//
// The package uses these terms:
//
//   - A grant is one acquisition of a key, identified by its epoch.
//   - A local view is an interval in which a holder considers its lease valid.
//   - The fenced resource stands for a database. It rejects a write whose epoch, or "token", is outdated.
//   - To evict is to revoke a lease. To retire a key is to delete its record. To forget is to declare its data
//     erased.
//   - A sink receives what is recorded, and Now returns the time for it. Package check judges the results
//     later, so the code here ignores most errors.
package workload
