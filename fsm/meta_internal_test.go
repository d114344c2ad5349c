package fsm

import (
	"math"
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// No two numbers are equal, so the test also fails if one field is stored in the place of another.
func TestMetaKeepsEveryFieldInASnapshot(t *testing.T) {
	want := meta{
		index: 11, term: 12, opened: true, now: 13, latestEnd: 14, keys: 15, sessions: 16, lastSession: 17,
		settings: Settings{
			MaxKeys: 21, HistoryGrants: 22, HistoryRenewals: 23, HistoryOperations: 24, MaxSessions: 25,
			MaxTTL: 26_000, RetireAfter: 270_000_000, EntryVersion: math.MaxUint8,
		},
		operationCounts: [2]uint64{31, 32},
		sum:             hashSum{33, 34, 35, 36},
		baseEpoch:       37,
		longestTTL:      38 * time.Second,
		restore: restoreState{
			id: "id", lastKey: "key", totalKeys: 41, holdOff: 42 * time.Second, finished: true, heldUntil: 43,
			predecessors: "first second",
		},
	}
	requireNoZeroField(t, "meta", reflect.ValueOf(want))
	// The two flags must differ once as well.
	unfinished := want
	unfinished.restore.finished = false

	for _, m := range []meta{want, unfinished} {
		got, err := decodeMeta(string(appendMeta(nil, m)))
		require.Nil(t, err)
		require.Equal(t, m, got)
	}
}

// requireNoZeroField makes sure that a test covers the fields that are added later.
func requireNoZeroField(t *testing.T, name string, v reflect.Value) {
	t.Helper()
	require.False(t, v.IsZero(), "give %s a value in this test", name)
	if v.Kind() == reflect.Struct {
		for i := range v.NumField() {
			requireNoZeroField(t, name+"."+v.Type().Field(i).Name, v.Field(i))
		}
	}
}
