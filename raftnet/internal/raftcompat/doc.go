// Package raftcompat runs hashicorp/raft behind wrappers that correct its unsafe or stalling behavior.
//
// The library is not forked. Each wrapper intercepts one of its interfaces (transport, log store,
// snapshot store or state machine) and has its own file. IDs of the form RWnn refer to
// docs/internals/raft-workarounds.md, which lists each workaround, its test and when it can be removed.
//
// The package knows nothing about leases, and only raftnet imports it. Start reading at [New], which
// fixes the order of the wrappers.
package raftcompat
