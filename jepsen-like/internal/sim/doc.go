// Package sim runs real nodes, clients and holders in a testing/synctest bubble, on a simulated
// network, disks and clocks. Time advances only when all goroutines are blocked, so minutes of
// faults take seconds.
//
//   - [Plan] generates a seed's schedule, [Run] executes it under load, and [Check] verifies the
//     history. The seed also selects the nodes' limits (limits.go), the workloads (profile.go) and
//     the failpoints (failpoints.go). Every run ends with the checks in final.go.
//   - [Cluster] gives step-by-step control, for the scenario tests.
//
// Use Run and Cluster only inside a bubble. A seed determines faults and delays, but not goroutine
// scheduling.
//
// Simulated time stops while a goroutine waits for a mutex. Nodes hold mutexes during disk writes,
// so the simulated disk sleeps outside them and admits one writer at a time. A goroutine that
// sleeps while it holds a contended mutex or read transaction deadlocks the bubble. TestSeeds
// reports that as a hang, with all stacks.
//
// See docs/internals/simulation.md for the limits of the simulation.
package sim
