// Package query defines the request and result types for reading the state: records, history,
// digests and watch events. Packages fsm and eventlog implement the queries.
//
// It contains only types and imports only lease, so that package api and test doubles do not link
// bbolt or the expiry index.
package query
