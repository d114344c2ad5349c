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

	"github.com/leasenode/leasenode/internal/test/mutants"
)

var (
	only = flag.String("only", "", "run only the mutants whose names match this regular expression")
	most = flag.Int("most", 200, "how many seeds may pass before one has to catch a mutant")
)

// result is what became of one mutant.
type result struct {
	mutant  mutants.Mutant
	caught  bool
	by      string // the check
	after   int    // seeds
	built   time.Duration
	ran     time.Duration
	output  string
	trouble error
}

// TestMutants compiles each mutant and has simulation catch it.
func TestMutants(t *testing.T) {
	if testing.Short() {
		t.Skip("compiles each mutant")
	}
	root, err := filepath.Abs("../../..")
	if err != nil {
		t.Fatal(err)
	}
	table := mutants.Table()
	combined, separate, err := mutants.Combine(table, root, t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	type program struct{ overlay, pkg string }
	builds := map[program]func() (string, error){}
	results := make([]result, len(table))
	var joined sync.WaitGroup
	turns := make(chan struct{}, runtime.GOMAXPROCS(0))
	for i, m := range table {
		results[i].mutant = m
		if !wanted(m) {
			continue
		}
		p := program{combined, cmp.Or(m.Package, mutants.Simulation)}
		if slices.Contains(separate, m.Name) {
			if p.overlay, results[i].trouble = m.Overlay(root, t.TempDir()); results[i].trouble != nil {
				continue
			}
		}
		if builds[p] == nil {
			builds[p] = sync.OnceValues(func() (string, error) { return compile(t, root, p.overlay, p.pkg) })
		}
		build := builds[p]
		joined.Go(func() {
			turns <- struct{}{}
			defer func() { <-turns }()
			results[i] = try(t, root, m, build)
		})
	}
	joined.Wait()
	for _, r := range results {
		switch {
		case r.trouble != nil:
			t.Errorf("%s: %v\n%s", r.mutant.Name, r.trouble, r.output)
		case !r.caught && wanted(r.mutant):
			t.Errorf("%s was not caught by %s: %s", r.mutant.Name, r.mutant.Test, r.mutant.Rule)
		}
	}
	t.Logf("\n%s", printed(results))
}

func wanted(m mutants.Mutant) bool { return regexp.MustCompile(*only).MatchString(m.Name) }

// compile builds the tests of pkg with an overlay, and returns the path of the binary.
func compile(t *testing.T, root, overlay, pkg string) (string, error) {
	binary := filepath.Join(t.TempDir(), "caught.test")
	build := exec.CommandContext(t.Context(), "go", "test", "-c", "-vet=off", "-ldflags=-s -w", "-overlay", overlay, "-o", binary, pkg)
	build.Dir = root
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("it does not compile: %w\n%s", err, out)
	}
	return binary, nil
}

// try compiles a mutant and runs the test that has to catch it.
func try(t *testing.T, root string, m mutants.Mutant, build func() (string, error)) (r result) {
	r.mutant = m
	dir := t.TempDir()
	began := time.Now()
	binary, err := build()
	if err != nil {
		r.trouble = err
		return r
	}
	r.built = time.Since(began)
	began = time.Now()
	defer func() { r.ran = time.Since(began) }()
	switch {
	case m.Package != "": // its tests read files of their package, and must not write there
		r.run(t, filepath.Join(root, m.Package), binary, "-test.run=^"+m.Test+"$")
		return r
	case m.Test != mutants.Seeds && m.Test != mutants.OperatorFaults:
		// raft randomizes its timers, so one run of a scenario can miss its moment.
		r.run(t, dir, binary, "-test.run=^"+m.Test+"$", "-test.count=20", "-test.failfast")
		return r
	}
	const step = 4
	for first := 1; first <= *most && !r.caught && r.trouble == nil; first += step {
		r.run(t, dir, binary, "-test.run=^"+m.Test+"$", fmt.Sprintf("-first=%d", first), fmt.Sprintf("-seeds=%d", step), "-hang="+hangTime(m))
		r.after += step
	}
	return r
}

// hangTime returns how long simulated time may stop. Where a hang is expected, waiting is wasted.
func hangTime(m mutants.Mutant) string {
	if m.Check == "hang" {
		return "5s"
	}
	return runTimeout.String()
}

// runTimeout bounds one run of a mutant. One that makes the simulation itself stand
// still counts as trouble, and not as caught.
const runTimeout = 3 * time.Minute

// caughtBy finds why a test of package sim was red, and failedIn which one was elsewhere.
var (
	caughtBy = regexp.MustCompile(`(?m)caught by ([a-z, -]+)`)
	failedIn = regexp.MustCompile(`(?m)^ *--- FAIL: (\S+)`)
)

// run runs a binary in dir and takes in whether it was red, and why.
func (r *result) run(t *testing.T, dir, binary string, args ...string) {
	ctx, cancel := context.WithTimeout(t.Context(), runTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, binary, args...)
	cmd.Dir = dir
	cmd.Env = append(cmd.Environ(), mutants.Selector+"="+r.mutant.Name, "RAPID_NOFAILFILE=true")
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	err := cmd.Run()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		r.trouble = err
		return
	}
	r.output = out.String()
	reason := caughtBy
	if r.mutant.Package != "" {
		reason = failedIn
	}
	found := reason.FindAllStringSubmatch(r.output, -1)
	switch {
	case err == nil:
	case r.mutant.Check != "":
		r.by = r.mutant.Check
		r.caught = slices.ContainsFunc(found, func(match []string) bool { return slices.Contains(strings.Split(match[1], ", "), r.by) })
	case len(found) == 0:
		r.trouble = errors.New("it failed, but not because anything was caught")
	default:
		r.caught = true
		r.by = strings.TrimSpace(found[0][1])
	}
}

// printed is the table of the results.
func printed(results []result) string {
	var b strings.Builder
	w := tabwriter.NewWriter(&b, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "mutant\tcaught by\tin\tcompiled in\tran for")
	for _, r := range results {
		if r.ran == 0 {
			continue
		}
		in := r.mutant.Test
		if in == mutants.Seeds {
			in = fmt.Sprintf("%d seeds", r.after)
		}
		by := r.by
		if !r.caught {
			by = "NOT CAUGHT"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%v\t%v\n", r.mutant.Name, by, in, r.built.Round(100*time.Millisecond), r.ran.Round(100*time.Millisecond))
	}
	if err := w.Flush(); err != nil {
		return err.Error()
	}
	return b.String()
}

// Every mutant's text is where it has to be.
func TestTableIsUpToDate(t *testing.T) {
	root, err := filepath.Abs("../../..")
	if err != nil {
		t.Fatal(err)
	}
	seen := map[string]bool{}
	for _, m := range mutants.Table() {
		if seen[m.Name] {
			t.Errorf("%s is there twice", m.Name)
		}
		seen[m.Name] = true
		if _, err := m.Overlay(root, t.TempDir()); err != nil {
			t.Error(err)
		}
	}
	if _, err := os.Stat(filepath.Join(root, "go.mod")); err != nil {
		t.Error(err)
	}
}
