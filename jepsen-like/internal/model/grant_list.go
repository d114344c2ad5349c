package model

import (
	"hash/maphash"
	"math"
)

// grantList has the successful acquires of a key, newest first. The model needs them because the store responds
// differently to the retry of an acquire that it has already granted. It is an immutable linked list, so that the many
// states of a search can share it.
type grantList struct {
	latest *grant
	hash   uint64 // of all grants
}

type grant struct {
	acquire acquireID
	before  *grant
}

// acquireID identifies an acquire and its retries. Without a request ID, an acquire is never a retry.
type acquireID struct{ owner, requestID string }

var hashSeed = maphash.MakeSeed()

// with returns the list with one more grant.
func (l grantList) with(id acquireID) grantList {
	return grantList{
		latest: &grant{acquire: id, before: l.latest},
		hash:   maphash.Comparable(hashSeed, [2]any{l.hash, id}),
	}
}

// hashOnly returns a stand-in for the list that == compares by content, not by address.
func (l grantList) hashOnly() grantList { return grantList{hash: l.hash} }

func (l grantList) isLatest(id acquireID) bool { return l.isAmongLatest(id, 1) }

func (l grantList) contains(id acquireID) bool { return l.isAmongLatest(id, math.MaxInt) }

// isAmongLatest reports whether id got one of the latest n grants.
func (l grantList) isAmongLatest(id acquireID, n int) bool {
	if id.requestID == "" {
		return false
	}
	for g := l.latest; g != nil && n > 0; g = g.before {
		if g.acquire == id {
			return true
		}
		n--
	}
	return false
}
