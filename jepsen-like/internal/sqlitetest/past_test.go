package sqlitetest_test

import (
	"context"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/stretchr/testify/assert"
)

// exported is the output of "database export", and the file that it has written.
type exported struct {
	Version string
	Time    time.Time
	Exact   bool
	Strays  []string

	key     string
	content []byte
}

func (o *operator) export(ctx context.Context, key string, flags ...string) (e exported, ok bool) {
	path := filepath.Join(o.dir, "export.db")
	defer os.Remove(path)
	output, err := o.run(ctx, 10*time.Second, `"$0" database export --sqlite "$STORE" -o json "$@"`, append(flags, key, path)...)
	if err != nil { // as during a fault
		return e, false
	}
	assert.NoError(o.t, json.Unmarshal(output, &e))
	e.key = key
	e.content, err = os.ReadFile(path)
	return e, assert.NoError(o.t, err)
}

// checkPast remembers the current version of a key, and exports the time of one that it has seen earlier.
func (o *operator) checkPast(ctx context.Context, key string) {
	if len(o.seen) > 0 {
		want := o.seen[o.random.IntN(len(o.seen))]
		got, ok := o.export(ctx, want.key, "--at", want.Time.Format(time.RFC3339Nano))
		// It may have seen an upload that came too late, or the first of two within a millisecond.
		isComparable := len(got.Strays) == 0 && (got.Version == want.Version || !got.Time.Equal(want.Time))
		if ok && assert.True(o.t, got.Exact, "%s at %v", want.key, want.Time) && isComparable {
			assert.Equal(o.t, want.Version, got.Version, want.key)
			assert.True(o.t, slices.Equal(want.content, got.content), "%s at %v has other content", want.key, want.Time)
			o.pastTimes++
		}
	}
	if current, ok := o.export(ctx, key); ok {
		o.seen = append(o.seen, current)
	}
}
