// Package query has the types of queries to the state and of their results: records, pages
// of records and history, digests, and the events that watchers read. Packages fsm and
// internal/state/eventlog answer the queries.
//
// It has types only, so that neither api nor a test double of the state links bbolt or the
// expiry index.
//
// fsm, api, internal/app/node and what runs whole nodes may import it. It imports lease only.
package query
