// Package crashtest has no code, only tests: of clusters of real processes that are
// killed, stopped, wiped and copied, and of what is left of them; and of clusters that are
// flooded, and whose certificates are replaced.
package crashtest
