// Package sim runs real nodes, clients and holders in a testing/synctest bubble, on a simulated
// network, disks and clocks. Time advances only when all goroutines are blocked, so minutes of
// faults take seconds.
//
//   - [Plan] generates a seed's schedule, [Run] executes it under load, and [Check] verifies the
//     history. The seed also selects the nodes' limits (limits.go), the workloads (profile.go) and
//     the failpoints (failpoints.go). Every run ends with the checks in final.go.
//   - [Cluster] gives step-by-step control, for the scenario tests.
//
// All files use these terms:
//
//   - The schedule injects faults at planned times. A failpoint injects one when a node reaches a certain
//     operation. The load, made of workloads, is what clients and holders do meanwhile.
//   - A machine, usually called m, is the part of a node that survives restarts. A process, called proc, is
//     one run of that node. Nodes are numbered from 0, but named from n1.
//   - A runner, called r, drives one run: it has the cluster, the clients and the model.
//   - The model is a separate state machine that applies the committed log. Every node must agree with it.
//   - A check that fails does not stop the run. It records an event, such as eventStuck, in the run's
//     history, where [Check] finds it afterward.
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
