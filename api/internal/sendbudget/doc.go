// Package sendbudget limits the memory of messages that clients have not read.
//
// gRPC keeps a message in memory until it can write it to the connection, even after the message's stream has ended.
// So a client that sends requests and never reads could exhaust a node's memory. Only closing its connection frees
// those messages.
//
// There are two budgets, because only some messages can afford to wait:
//
//   - [Budget] covers watch updates, and the pages of listings. A sender reserves the bytes before it builds the
//     message, and waits while the budget is used up. Meanwhile, the Budget closes connections that have left messages
//     unread for over a second. Start reading at [Conn.Reserve].
//   - [ResponseBudget] covers all other responses. A renewal, for example, must never wait for another client to read.
//     So when this budget is exceeded, it closes the slowest connections instead of blocking. Start reading at
//     [ResponseConn.Message].
//
// Package api tests both with real servers.
package sendbudget
