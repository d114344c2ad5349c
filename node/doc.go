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
// A node has three ports: the API port for clients, the peer port for other nodes, and an optional metrics port.
// A member of a cluster is a voter, or a learner, which replicates the log but does not vote. "Bootstrap" is the
// creation of a cluster from its initial members. The "policy" is an optional file that says what each client may
// do. A "digest" is a checksum of the state at a log index, by which nodes verify that their states are the same.
//
// Start reading at node.go, which lists the startup and shutdown steps. listen.go, serve.go,
// bootstrap.go and consensus.go implement them.
package node
