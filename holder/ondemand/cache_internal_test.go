package ondemand

import (
	"strconv"
	"testing"
	"time"
)

func TestCacheIsBounded(t *testing.T) {
	c := newCache()
	for i := range maxCached + 10 {
		c.put(strconv.Itoa(i), outcome{address: strconv.Itoa(i), expires: time.Hour}, 0)
	}
	if len(c.outcomes) != maxCached || len(c.confirmed) != maxCached {
		t.Errorf("got %d keys and %d addresses, want %d", len(c.outcomes), len(c.confirmed), maxCached)
	}
}
