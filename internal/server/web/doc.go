// Package web serves the HTTP interface of a node: JSON for requests, and server-sent events for
// watches. internal/server/webpb/web.proto is its reference, and docs/reference/http-api.md its guide.
//
// It decides nothing about leases: each request becomes a call of leasepb, which the node makes
// through [Calls] as if it had come by gRPC, with the same rights, limits and budgets. What is left
// for this package is what HTTP brings along:
//
//   - Requests are read as a whole, bounded in size, values and time, before anything is done.
//   - What would be dropped silently is refused: unknown fields, parameters of the query that a
//     request does not have, and numbers that JavaScript may have rounded.
//   - Failures are JSON, with the reasons of leasepb (failure.go).
//   - Browsers may call it from the pages of the node only, or of the origins that are named
//     (origin.go).
//
// internal/app/node may import it. Start reading at [New].
package web
