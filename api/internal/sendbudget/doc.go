// Package sendbudget limits the memory of messages that clients have not read. [Budget] covers
// watch updates and pages, which can wait. [ResponseBudget] covers all other responses, which must
// not wait for other clients.
//
// A message counts from before it is built until gRPC has written it to the connection. When a
// Budget is exhausted, new messages wait. Each connection is limited to a share, and part of the
// budget is reserved for small messages.
//
// gRPC holds an unread message even after its stream has ended; only closing the connection frees
// it. So while requests wait, a Budget closes connections that have held messages for over a
// second, largest and oldest first. It never closes a connection that reads everything within a
// second.
//
// Package api tests it with real servers. Start reading at [Conn.Reserve] and
// [ResponseConn.Message].
package sendbudget
