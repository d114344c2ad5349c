package ondemand

import (
	"strconv"
	"testing"
	"time"
)

func TestCacheIsBounded(t *testing.T) {
	c := newCache()
	for i := range maxCached + 10 {
		c.put(strconv.Itoa(i), cacheEntry{address: strconv.Itoa(i), expires: time.Hour}, 0)
	}
	if len(c.entries) != maxCached || len(c.confirmed) != maxCached {
		t.Errorf("got %d keys and %d addresses, want %d", len(c.entries), len(c.confirmed), maxCached)
	}
}
