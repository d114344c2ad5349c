// Package watch streams the node's event log to clients, optionally after a listing of the current
// state.
//
// The event log has the recent changes of leases, grouped by the Raft log entry that caused them. A position is
// a cluster ID and the index of such an entry. A client resumes a broken watch after the last position that it
// has received. A listing is the current record of each watched key.
//
// A watch is a cursor in the event log. It reads one message of events and continues when gRPC has
// written it. However slow the client is, a watch has at most one message in memory, which counts
// against the send budget (package sendbudget).
//
// Events arrive in log order, without gaps or duplicates. An idle watch sends its position every
// [Options.ProgressInterval]. If the node cannot continue a watch, the error says whether to resume
// on another node or to start over.
//
// Package api imports it and tests it with a real server. Start reading at [Server.Watch] and
// watch.go.
package watch
