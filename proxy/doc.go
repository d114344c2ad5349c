// Package proxy implements "leasenode proxy", which owns keys for an HTTP application in another
// process. Its Go API exists for that command, and may change in any release.
//
// Packages ondemand and httproute place, move and route the keys. This package connects them to the
// application, by four rules:
//
//  1. A key is in use while the application has an open request or connection for it, and no
//     response leaves without the lease.
//  2. A key keeps serving until it moves.
//  3. Any response is a sign of life.
//  4. A shutdown sets no deadline for the application.
//
// The decisions are in internal/core, which has no locks, clocks or I/O. Start with [Run], and then
// look for the subject:
//
//	internal/keys   where a request has its key
//	headers.go      what the application is told, and what it must not see
//	exchange.go     one request to the application
//	output.go       the gate that its response must pass
//	database.go     when the database of a key is opened and closed
//	upstream.go     when connections to the application are reused
//	pool.go         those connections
//	grpc.go         what differs for gRPC
//	errors.go       the proxy's own responses
//	clients.go      clients that are too slow
//	callbacks.go    starting and stopping a key
//	quarantine.go   keys that crash or hang the application
//	health.go       health checks, hangs and readiness
//	abandoned.go    signs of life from requests whose clients have left
//	application.go  running the command
//	instance.go     what happens to the keys when the application exits or restarts
//	shutdown.go     the shutdown sequence
//
// docs/reference/proxy.md specifies what applications and clients see.
package proxy
