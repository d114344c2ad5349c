package mutants_test

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/mutants"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

var (
	only     = flag.String("only", "", "run only the mutants whose names match this regular expression")
	maxSeeds = flag.Int("most", 200, "how many seeds may pass before one has to catch a mutant")
)

// result is the outcome of one mutant.
type result struct {
	mutant mutants.Mutant
	caught bool
	by     string        // the simulation's check, or the test, that has failed
	seeds  int           // how many seeds a randomized simulation has tried
	built  time.Duration // the time to compile
	ran    time.Duration // the time to run; 0 if the mutant did not run
	output string
	err    error
}

// TestMutants tests the tests. A mutant is a patch that puts one bug into the source. It is "caught" if the test that
// it names then fails. Patches are applied through go build's -overlay flag, so the files stay unchanged.
func TestMutants(t *testing.T) {
	testsize.Full(t, "compiles each mutant")
	root, err := filepath.Abs("../../..")
	require.NoError(t, err)
	table := mutants.Table()
	// To save compile time, most mutants share the overlay combined, in which an environment variable activates one of
	// them. The mutants named in separate need an overlay of their own.
	combined, separate, err := mutants.Combine(table, root, t.TempDir())
	require.NoError(t, err)
	// Each test binary is compiled once, by the first mutant that needs it.
	type target struct{ overlay, pkg string }
	builds := map[target]func() (string, error){}
	results := make([]result, len(table))
	var wg sync.WaitGroup
	slots := make(chan struct{}, runtime.GOMAXPROCS(0))
	for i, m := range table {
		results[i].mutant = m
		if !selected(m) {
			continue
		}
		p := target{combined, cmp.Or(m.Package, mutants.Simulation)}
		if slices.Contains(separate, m.Name) {
			p.overlay, results[i].err = m.Overlay(root, t.TempDir())
			if results[i].err != nil {
				continue
			}
		}
		if builds[p] == nil {
			builds[p] = sync.OnceValues(func() (string, error) { return compile(t, root, p.overlay, p.pkg) })
		}
		build := builds[p]
		wg.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			results[i] = runMutant(t, root, m, build)
		})
	}
	wg.Wait()
	for _, r := range results {
		switch {
		case r.err != nil:
			t.Errorf("%s: %v\n%s", r.mutant.Name, r.err, r.output)
		case !r.caught && selected(r.mutant):
			t.Errorf("%s was not caught by %s: %s", r.mutant.Name, r.mutant.Test, r.mutant.Rule)
		}
	}
	t.Logf("\n%s", formatResults(results))
}

func selected(m mutants.Mutant) bool { return regexp.MustCompile(*only).MatchString(m.Name) }

// compile builds the tests of pkg with an overlay, and returns the path of the binary.
func compile(t *testing.T, root, overlay, pkg string) (string, error) {
	binary := filepath.Join(t.TempDir(), "caught.test")
	build := exec.CommandContext(t.Context(),
		"go", "test", "-c", "-vet=off", "-ldflags=-s -w", "-overlay", overlay, "-o", binary, ".")
	build.Dir = filepath.Join(root, pkg) // which may be in another module
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("compile: %w\n%s", err, out)
	}
	return binary, nil
}

// runMutant compiles a mutant and runs the test that has to catch it. That is an ordinary test of m.Package, a scripted
// scenario of the simulation, or a randomized simulation that takes seeds.
func runMutant(t *testing.T, root string, m mutants.Mutant, build func() (string, error)) (r result) {
	r.mutant = m
	dir := t.TempDir()
	began := time.Now()
	binary, err := build()
	if err != nil {
		r.err = err
		return r
	}
	r.built = time.Since(began)
	began = time.Now()
	defer func() { r.ran = time.Since(began) }()
	switch {
	case m.Package != "": // its tests read files of their package, and must not write there
		r.run(t, filepath.Join(root, m.Package), binary, "-test.run=^"+m.Test+"$", "-test.failfast",
			"-test.timeout="+runTimeout.String())
		return r
	case m.Test != mutants.Seeds && m.Test != mutants.OperatorFaults:
		// A scenario. raft randomizes its timers, so a single run can miss the timing that exposes the bug.
		r.run(t, dir, binary, "-test.run=^"+m.Test+"$", "-test.count=20", "-test.failfast")
		return r
	}
	// A randomized simulation. Try a few seeds at a time, until one catches the mutant.
	const step = 4
	for first := 1; first <= *maxSeeds && !r.caught && r.err == nil; first += step {
		r.run(t, dir, binary, "-test.run=^"+m.Test+"$",
			fmt.Sprintf("-first=%d", first), fmt.Sprintf("-seeds=%d", step), "-hang="+hangTime(m))
		r.seeds += step
	}
	return r
}

// hangTime returns how long, in real time, a simulation may be stuck before it reports a hang. The limit is short for a
// mutant that is expected to hang, because its run always waits that long.
func hangTime(m mutants.Mutant) string {
	if m.Check == "hang" {
		return "5s"
	}
	return runTimeout.String()
}

// runTimeout limits one run of a mutant. A timeout is an error, and does not count as caught.
const runTimeout = 3 * time.Minute

// caughtBy matches the failed checks of a simulation, and failedIn the failed test of any other package.
var (
	caughtBy = regexp.MustCompile(`(?m)caught by ([a-z, -]+)`)
	failedIn = regexp.MustCompile(`(?m)^ *--- FAIL: (\S+)`)
)

// run runs binary in dir and records whether and why it failed. If the mutant names a check, only a failure of that
// check counts as caught. Otherwise, any reported failure does.
func (r *result) run(t *testing.T, dir, binary string, args ...string) {
	ctx, cancel := context.WithTimeout(t.Context(), runTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, binary, args...)
	cmd.Dir = dir
	cmd.Env = append(cmd.Environ(), mutants.Selector+"="+r.mutant.Name, "RAPID_NOFAILFILE=true")
	var out bytes.Buffer
	cmd.Stdout = &out
	cmd.Stderr = &out
	err := cmd.Run()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		r.err = err
		return
	}
	r.output = out.String()
	reason := caughtBy
	if r.mutant.Package != "" {
		reason = failedIn
	}
	found := reason.FindAllStringSubmatch(r.output, -1)
	switch {
	case err == nil: // the test has passed, so the mutant is not caught
	case r.mutant.Check != "":
		r.by = r.mutant.Check
		r.caught = slices.ContainsFunc(found, func(match []string) bool {
			return slices.Contains(strings.Split(match[1], ", "), r.by)
		})
	case len(found) == 0:
		r.err = errors.New("the test failed without reporting a violation")
	default:
		r.caught = true
		r.by = strings.TrimSpace(found[0][1])
	}
}

// formatResults formats the results as a table.
func formatResults(results []result) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "mutant\tcaught by\tin\tcompiled in\tran for")
	for _, r := range results {
		if r.ran == 0 {
			continue
		}
		in := r.mutant.Test
		if in == mutants.Seeds {
			in = fmt.Sprintf("%d seeds", r.seeds)
		}
		by := r.by
		if !r.caught {
			by = "NOT CAUGHT"
		}
		fmt.Fprintf(
			w,
			"%s\t%s\t%s\t%v\t%v\n",
			r.mutant.Name,
			by,
			in,
			r.built.Round(100*time.Millisecond),
			r.ran.Round(100*time.Millisecond),
		)
	}
	if err := w.Flush(); err != nil {
		return err.Error()
	}
	return b.String()
}

// Every mutant must still match the source.
func TestTableIsUpToDate(t *testing.T) {
	root, err := filepath.Abs("../../..")
	require.NoError(t, err)
	seen := map[string]bool{}
	for _, m := range mutants.Table() {
		if seen[m.Name] {
			t.Errorf("duplicate mutant %s", m.Name)
		}
		seen[m.Name] = true
		_, err := m.Overlay(root, t.TempDir())
		assert.NoError(t, err)
	}
	_, err = os.Stat(filepath.Join(root, "go.mod"))
	assert.NoError(t, err)
}
