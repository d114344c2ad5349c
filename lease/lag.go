package lease

// maxLag is the number of log entries that a healthy node may be behind: more than a cluster
// commits while its nodes report their positions.
const maxLag = 1000

// Lagging reports whether a node with the given applied index is behind its cluster, in which the
// highest applied index is furthest. A node lags if it has applied nothing yet, as after a start,
// or is more than 1,000 entries behind.
func Lagging(applied, furthest uint64) bool {
	return applied < furthest && (applied == 0 || furthest-applied > maxLag)
}
