package core

// A key may hold three times what remains free, which is 3/4 of what the others leave. A connection may hold 7/8. That
// is more, so that a load balancer's connection still has places when one of its keys has none. A group of keys
// is in between, for the same reason.
const (
	keyFactor        = 3
	groupFactor      = 5
	connectionFactor = 7
)

// Places limits the number and the memory of the requests in progress, and the share of each key and connection.
type Places struct {
	free     int64 // in bytes
	minBytes int64 // each place counts as at least this, which limits their number
}

// Share is what one key or connection holds. The zero value holds nothing.
type Share struct{ bytes int64 }

// Place is what one request holds.
type Place struct {
	Key, Connection *Share
	Group           *Share // optional
	Bytes           int64
}

// NewPlaces returns up to count places, which together have up to that many bytes.
func NewPlaces(count int, bytes int64) Places {
	minBytes := max(1, bytes/int64(max(1, count)))
	return Places{free: minBytes * int64(count), minBytes: minBytes}
}

// Take takes a place, unless that would exceed a limit.
func (p *Places) Take(place Place) bool {
	bytes := max(place.Bytes, p.minBytes)
	if bytes > p.free || place.Key.bytes >= keyFactor*p.free || place.Connection.bytes >= connectionFactor*p.free {
		return false
	}
	if place.Group != nil && place.Group.bytes >= groupFactor*p.free {
		return false
	}
	p.add(place, bytes)
	return true
}

// Shrink frees some bytes of a place that was taken.
func (p *Places) Shrink(place *Place, bytes int64) {
	p.Release(*place)
	place.Bytes -= bytes
	p.add(*place, max(place.Bytes, p.minBytes))
}

// Release frees a place that was taken.
func (p *Places) Release(place Place) { p.add(place, -max(place.Bytes, p.minBytes)) }

func (p *Places) add(place Place, bytes int64) {
	p.free -= bytes
	place.Key.bytes += bytes
	place.Connection.bytes += bytes
	if place.Group != nil {
		place.Group.bytes += bytes
	}
}
