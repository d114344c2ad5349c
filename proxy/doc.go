// Package proxy implements "leasenode proxy", which owns keys for an HTTP application in another
// process. Its Go API exists for that command, and may change in any release.
//
// Packages ondemand and httproute place, move and route the keys. This package connects them to the
// application.
//
// # Terms
//
//   - The application is the user's server. The command is what the proxy runs to start it. There is
//     no command if something else runs the application.
//   - The upstream is the application's address, or the proxy's connections to that address.
//   - An instance is one life of the application: from a passed health check until it exits, restarts
//     or hangs. Keys belong to an instance, because the application loses their state with it.
//   - The application is present until the command exits or the proxy has finished with it. An
//     instance is alive until it ends. Each is a context with that name.
//   - A replica holds a key, or owns it, while it has a valid lease on it.
//   - A tenant is one key, for as long as this replica holds its lease at one epoch.
//   - An exchange is one request to the application, with its response.
//   - A callback is a request that tells the application that a key starts or stops (--callback).
//   - To cut a request is to close its connection before the response is complete.
//   - A key is fenced when its lease can no longer be relied on, as when a renewal is late.
//   - A tick happens once per second. The hang and client timeouts count ticks.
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
//	pool.go         those connections
//	grpc.go         what differs for gRPC
//	errors.go       the proxy's own responses
//	clients.go      clients that are too slow
//	tenant.go       starting and stopping a key
//	callbacks.go    telling the application about that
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
