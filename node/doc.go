// Package node runs a leasenode server inside a Go program, as "leasenode serve" does. It assembles
// the state machine (fsm), consensus (raftnet) and the API (api). For tests, use package testcluster.
//
// Pass a [Config] and [SystemDeps] to [Open], and connect with package holder/client. A new cluster
// waits until it is initialized, once, by "leasenode init" or [Node.Init].
//
// On a fatal error, such as an unsupported log entry or diverged state, [Node.Done] is closed and
// [Node.Err] returns the cause. A failed or hung disk terminates the whole process: see [Deps.Exit].
//
// The API of this package is unstable and may change in any release.
//
// Start reading at node.go, which lists the startup and shutdown steps. listen.go, serve.go,
// bootstrap.go and consensus.go implement them.
package node
