// Package proxy implements "leasenode proxy", which owns keys for an HTTP application in another
// process. Its Go API exists for that command, and may change in any release.
//
// Package ondemand places and moves the keys. This package routes their requests, and connects them to the application.
//
// # Terms
//
//   - The application is the user's server, and the upstream is its address. The command, if there is one, runs it.
//   - A replica is a proxy with its application. A peer is another replica of the same service.
//   - A run is the application from its start until it is gone. It begins with the proxy or, if the command runs only on
//     the leader, with a grant.
//   - A server is what listens on the upstream during a run: from a passed health check until it exits, restarts or hangs.
//   - An instance holds the replica's leases for as long as the proxy controls the work on them: for one server, or for
//     any number of a leader's runs. It then retires, which disposes of the leases.
//   - A tenant is one key, for as long as an instance holds its lease at one epoch.
//   - A callback is a request that tells the application that a tenant starts or stops.
//   - The cluster grants the leases. The store is the bucket or directory with the tenants' databases.
//   - The gate holds each part of a response until the commits before it are stored, and then checks the tenant.
//   - To cut a request is to close its connection before the response is complete.
//
// # Rules
//
//  1. A key is in use while the application has an open request or connection for it. No part of a
//     response goes to the client unless the lease is still held.
//  2. A key that has to move to another replica is served here until the moment it moves.
//  3. Any response shows that the application has not hung, whatever its status.
//  4. A shutdown waits for the application to exit, however long that takes. Only a leader's run has a limit.
//
// # Files
//
// Start with [Run], and then look for the subject:
//
//	route.go        where each request enters, and how it finds the owner
//	admission.go    how requests share the proxy, and which are shed
//	forward.go      the forwarder, and its hop to a peer
//	exchange.go     its hop to the application
//	output.go       the gate
//	request.go      the client's side of a request
//	expect.go       100 Continue
//	body.go         bodies without a length
//	spool.go        where those wait, and its limits
//	internal/keys   where a request has its key
//	headers.go      what the application is told, and what it must not see
//	database.go     when the store is opened and closed
//	grpc.go         what differs for gRPC
//	errors.go       the proxy's own responses
//	clients.go      clients that are too slow
//	tenant.go       starting and stopping a key
//	callbacks.go    telling the application that a key starts or stops
//	alarms.go       when a tenant is called or started for an alarm; internal/alarm decides
//	quarantine.go   keys whose start crashes the application
//	health.go       whether the replica can serve; internal/health decides
//	internal/app    a run, its server, its health checks, and the connections to it
//	mode.go         one run for all keys
//	leader.go       a run for each grant
//	instance.go     an instance, and what happens to its leases when it ends
//	shutdown.go     the shutdown sequence
//
// docs/reference/proxy.md specifies what applications and clients see.
package proxy
