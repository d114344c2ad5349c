// Package watch serves watches: it sends the events of the node's event log, and on request
// a listing before them, over a stream to the client.
//
// A watch is a position in the event log. It reads a message's worth of events, sends them,
// and reads on when gRPC has written them. So it has one message in memory at most, however
// slow its client is, and that message counts against the send budget (package sendbudget).
//
// Guarantees: the events come in log order, without gaps and without duplicates. A client
// that gets nothing for [Options.ProgressInterval] gets its position. When the node cannot
// continue a watch, it ends it with an error that says whether to resume at another node or
// to start again.
//
// Package api may import it; its tests run it under a real server. Start reading at
// [Server.Watch], then follow in watch.go. start.go finds the first position, list.go sends
// listings, send.go messages.
package watch
