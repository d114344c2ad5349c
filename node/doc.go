// Package node assembles a server from the state machine (fsm), consensus (raftnet) and the API
// (api). The clock, network, transport and disk are injected as [Deps], so that the simulation and
// the chaos harness can replace them.
//
// On a fatal error, such as an unsupported log entry or diverged state, [Node.Done] is closed and
// [Node.Err] returns the cause.
//
// Start at node.go, which lists the startup steps. listen.go, serve.go, bootstrap.go and
// consensus.go implement them, and shutdown.go undoes them.
package node
