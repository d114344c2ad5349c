// Package proxy implements "leasenode proxy", which owns keys for an HTTP application in another
// process. Its Go API exists for that command, and may change in any release.
//
// Packages ondemand and httproute place, move and route the keys. This package connects them to the
// application.
//
// # The path of a request
//
// The application is the user's server. The proxy usually starts it, by running a command.
//
// The router (package httproute) forwards each request to the replica that owns its key. There, an exchange sends the
// request to the application, whose address is called the upstream. Each part of the response then passes a gate,
// which waits until the key's commits are stored, and checks the lease.
//
// If the key has to move and a request takes too long, the proxy cuts the request: it closes the connection before
// the response is complete.
//
// # The life of a key
//
// An instance is one life of the application: from a passed health check until it exits, restarts or hangs. Keys
// belong to an instance, because the application loses their state with it.
//
// In the code, a tenant is one key, for as long as this replica holds its lease at one epoch. With --callback, the
// proxy sends the application a request, called a callback, when a tenant starts or stops.
//
// # Rules
//
//  1. A key is in use while the application has an open request or connection for it. No part of a
//     response goes to the client unless the lease is still held.
//  2. A key that has to move to another replica is served here until the moment it moves.
//  3. Any response shows that the application has not hung, whatever its status.
//  4. A shutdown waits for the application to exit, however long that takes.
//
// # Files
//
// The decisions are in internal/core, which has no locks, clocks or I/O. Start with [Run], and then
// look for the subject:
//
//	handler.go      where each request enters
//	internal/keys   where a request has its key
//	headers.go      what the application is told, and what it must not see
//	exchange.go     one request to the application
//	output.go       the gate that its response must pass
//	database.go     when the database of a key is opened and closed
//	upstream.go     when connections to the application are reused
//	pool.go         the pool of those connections
//	grpc.go         what differs for gRPC
//	errors.go       the proxy's own responses
//	clients.go      clients that are too slow
//	tenant.go       starting and stopping a key
//	callbacks.go    telling the application that a key starts or stops
//	quarantine.go   keys that crash or hang the application
//	health_check.go health checks
//	health.go       hangs and readiness
//	abandoned.go    signs of life from requests whose clients have left
//	application.go  running the command
//	instance.go     one life of the application
//	retirement.go   what happens to the keys when the application exits or restarts
//	store.go        why keys are not released while the application may be running
//	shutdown.go     the shutdown sequence
//
// docs/reference/proxy.md specifies what applications and clients see.
package proxy
