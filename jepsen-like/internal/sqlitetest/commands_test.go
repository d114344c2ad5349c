package sqlitetest_test

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// editScript records its argument in a table of its own, and prints all that the table has. With a second argument, it
// then kills the "leasenode database exec" with that PID.
const editScript = `
import os, sqlite3, sys
db = sqlite3.connect(os.environ["LEASENODE_DATABASE"], timeout=30, isolation_level=None)
db.execute("CREATE TABLE IF NOT EXISTS edits (id)")
db.execute("INSERT INTO edits VALUES (?)", [sys.argv[1]])
print("edits", *[id for id, in db.execute("SELECT id FROM edits")], flush=True)
if os.environ.get("DIE"):
    os.kill(int(os.environ["EXEC_PID"]), 9)
`

// savingEnvironment returns a prefix for a replica's command. It lets an operator use the replica's own connections to
// the cluster and the store, and so share its faults.
func savingEnvironment(dir, location string) []string {
	const script = `(export STORE="$2"; export -p) >"$1/new-$$" && mv "$1/new-$$" "$1/$LEASENODE_HOLDER.env"; shift 2; exec "$@"`
	return []string{"sh", "-c", script, "sh", dir, location}
}

// operator runs commands during a trial.
type operator struct {
	t                       *testing.T
	leasenode, dir          string
	random                  *rand.Rand
	stored, lost            map[string][]string // the edits of each key that have succeeded, and those that were killed
	seen                    []exported
	edits, kills, handovers int
	pastTimes               int // that it has compared with what it had seen
}

// runCommands checks that commands lose none of the application's writes, and none of their own, and that past times can
// be exported.
func (h harness) runCommands(t *testing.T, proxy, store string) verdict {
	o := &operator{
		t: t, leasenode: proxy, dir: t.TempDir(), random: rand.New(rand.NewPCG(uint64(*first), 0)),
		stored: map[string][]string{}, lost: map[string][]string{},
	}
	ctx, stop := context.WithCancel(t.Context())
	var operating sync.WaitGroup
	defer operating.Wait()
	defer stop()
	operating.Go(func() {
		for n := 0; wakeup.Sleep(ctx, 500*time.Millisecond); n++ {
			o.step(ctx, strconv.Itoa(n))
		}
	})
	result := h.run(t, trial{
		proxy: proxy, application: []string{"python3", "examples/python/app.py"}, store: store, faults: "owner", seed: *first,
		environment: o.dir, retention: "1h",
	})
	stop()
	operating.Wait()
	t.Logf("%d edits, %d killed commands, %d moves, %d past times", o.edits, o.kills, o.handovers, o.pastTimes)
	if min(o.edits, o.kills, o.handovers, o.pastTimes) == 0 {
		return result.verdict().withoutEvidence()
	}
	return result.verdict()
}

// step acts on a key that has an owner. Any command may fail during a fault.
func (o *operator) step(ctx context.Context, id string) {
	var listing struct {
		Leases []struct {
			Key        string
			Attributes struct{ Address string }
		}
	}
	output, _ := o.run(ctx, time.Minute, `"$0" list --prefix notes/ --held -o json`)
	if json.Unmarshal(output, &listing) != nil || len(listing.Leases) == 0 {
		return
	}
	key := listing.Leases[o.random.IntN(len(listing.Leases))].Key
	target := listing.Leases[o.random.IntN(len(listing.Leases))].Attributes.Address
	o.checkPast(ctx, key)
	const move = `"$0" service move "$1" --to "$2"`
	switch n := o.random.IntN(12); {
	case n == 0:
		_, _ = o.run(ctx, time.Duration(o.random.IntN(200))*time.Millisecond, move, key, target)
	case n < 6:
		output, _ := o.run(ctx, time.Minute, move, key, target)
		o.handovers += strings.Count(string(output), "moved ")
	default:
		o.edit(ctx, key, id, o.edits >= 8*o.kills+1) // a killed command keeps its key for a TTL
	}
}

func (o *operator) edit(ctx context.Context, key, id string, dies bool) {
	script := `env EXEC_PID=$$ "$0" database exec "$1" --sqlite "$STORE" -- python3 -c "$2" "$3"`
	if dies {
		script = strings.Replace(script, "env ", "env DIE=1 ", 1)
	}
	output, err := o.run(ctx, time.Minute, script, key, editScript, id)
	seen := strings.Fields(string(output))
	if len(seen) == 0 {
		return
	}
	assert.Subset(o.t, seen, o.stored[key], "%s has lost an edit", key)
	for _, lost := range o.lost[key] {
		assert.NotContains(o.t, seen, lost, "%s has an edit of a killed command", key)
	}
	if dies {
		o.kills++
		o.lost[key] = append(o.lost[key], id)
	} else if err == nil {
		o.edits++
		o.stored[key] = append(o.stored[key], id)
	}
}

// run executes a command with the variables of a random replica, and kills it after a timeout. "$0" is leasenode.
func (o *operator) run(ctx context.Context, timeout time.Duration, command string, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	variables := filepath.Join(o.dir, fmt.Sprintf("h%d.env", 1+o.random.IntN(3)))
	script := fmt.Sprintf(`. %q && export TMPDIR=%q && exec %s`, variables, o.dir, command)
	cmd := exec.CommandContext(ctx, "sh", append([]string{"-c", script, o.leasenode}, args...)...)
	cmd.Dir = root
	return cmd.Output()
}
