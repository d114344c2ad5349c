// Package sendbudget bounds the memory of the messages that a node has for clients that do
// not read them. [Budget] is for watch updates and pages, which can wait, and [ResponseBudget] for
// the answers to all other calls, which must not wait for other clients.
//
// A message counts from before it is built until gRPC has written it to the connection. When
// a Budget is used up, new messages wait. Each connection gets a share, and small messages
// have a part of the budget to themselves.
//
// gRPC cannot take back a message that a client does not read, not even when its stream has
// ended. Only closing the connection frees it. So while others wait, a Budget closes
// connections that have held messages for more than a second, the largest and oldest first.
// A connection that reads everything within a second is never closed.
//
// Package api may import it, with the packages below it. The tests in package api run it
// under real servers. Start reading at [Conn.Reserve] and [ResponseConn.Message].
package sendbudget
