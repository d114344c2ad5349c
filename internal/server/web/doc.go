// Package web serves a node's HTTP API: JSON for requests and server-sent events for watches. See
// api/leasepb/lease.proto and docs/reference/http-api.md.
//
// Each request but a ping is served by leasepb calls through [Calls], with the same permissions,
// limits and budgets as over gRPC. This package handles only what is specific to HTTP:
//
//   - It buffers each request first, with limits on size, number of values and time.
//   - It rejects input that would be silently lost: unknown fields and query parameters, and
//     numbers that JavaScript may have rounded.
//   - It encodes errors as JSON with the reasons of leasepb (failure.go).
//   - It allows browser calls only from the node's own origin and configured origins (origin.go).
//
// "The gateway" is the grpc-gateway code in lease.pb.gw.go, which maps each URL to a call. tools/gateway has
// the routes, and generates that file and lease.openapi.json. Start reading at [New].
package web
