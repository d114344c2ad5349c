//go:build unix

package mutants_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/testcluster"
)

const pythonClient = "../../../clients/python"

// pythonMutant replaces text in a file of the Python client. test is the method of InterruptionTest that must then fail.
type pythonMutant struct{ name, file, old, new, test string }

// pythonMutants break the rule that a block keeps its key for one margin if, and only if, a step may still be running.
func pythonMutants() []pythonMutant {
	const (
		blocking  = "test_interrupted_wait_keeps_the_key"
		cancelled = "test_cancelled_wait_keeps_the_key"
		checked   = "test_thread_that_has_checked_keeps_the_key"
		normal    = "test_block_that_ends_by_itself_frees_the_key"
		reacquire = "test_reacquire_does_not_run_beside_the_previous_step"
		signal    = "test_signal_keeps_the_key_only_in_a_program_with_threads"
	)
	return []pythonMutant{
		{"python-frees-key-under-step", "_run.py", "self._may_have_left_step(error):", "False:", signal},
		{"python-ignores-exit", "_steps.py", "not isinstance(error, Exception)", "False", blocking},
		{"python-ignores-timeout", "_steps.py", "isinstance(error, TimeoutError) and", "False and", blocking},
		{"python-ignores-converted-error", "_steps.py", "[link.__cause__, link.__context__]", "[]", blocking},
		{"python-ignores-signal-handler", "_steps.py", `"threading" in modules`, "False", blocking},
		{"python-ignores-caught-cancellation", "_run.py", "> self._cancellations_before_run:", "< 0:", cancelled},
		{"python-ignores-task-group", "_steps.py", "isinstance(error, ExceptionGroup)", "False", "test_exception_group_keeps_the_key"},
		{"python-ignores-running-thread", "_steps.py", "any(_was_given(f, lease) for f in stack)", "False", checked},
		{"python-ignores-running-job", "_steps.py", "job is not None and job.running()", "False", checked},
		{
			"python-ignores-sibling-job", "_steps.py", "and _is_any_job_running(own)", "and False",
			"test_error_of_one_job_keeps_the_key_for_the_others",
		},
		{"python-ignores-thread-at-error", "_steps.py", "errors and others", "False", checked},
		{"python-releases-finally-under-step", "_lease.py", "self._steps.may_be_running(self, error)", "False", checked},
		{
			"python-ignores-second-interruption", "_core.py", "if claim.block_thread and", "if False and",
			"test_second_interruption_anywhere_keeps_the_key",
		},
		{
			"python-margin-replaces-minimum", "_grant.py", "max(self.keep_until, now()", "max(0, now()",
			"test_interruption_does_not_shorten_at_least",
		},
		{"python-reacquires-under-step", "_core.py", "keep_until - now()) > 0", "keep_until - now()) > math.inf", reacquire},
		{"python-resumes-previous-run", "_run.py", "_run_has_ended = True", "_run_has_ended = False", reacquire},
		{"python-keeps-key-without-threads", "_exit.py", "return has_threads or", "return True or", signal},
		{"python-keeps-key-for-idle-worker", "_steps.py", "job is not None and job.running()", "job is not None", normal},
	}
}

// TestMutantsOfPython is TestMutants for the Python client, whose source an overlay cannot replace. It edits a copy.
func TestMutantsOfPython(t *testing.T) {
	testsize.Full(t, "runs a Python test for each mutant")
	python, err := exec.CommandContext(t.Context(), pythonClient+"/tests/find-python").CombinedOutput()
	if err != nil {
		t.Skipf("%v: %s", err, python)
	}
	url := "http://" + testcluster.New(t, 1).Endpoints()[0]
	run := func(t *testing.T, source, test string) ([]byte, error) {
		cmd := exec.CommandContext(t.Context(), strings.TrimSpace(string(python)),
			"-B", "-m", "unittest", "--failfast", "test_interruption.InterruptionTest."+test)
		cmd.Dir = pythonClient + "/tests"
		cmd.Env = append(cmd.Environ(), "PYTHONPATH="+source, "NODE_URL="+url, "NO_COLOR=1")
		return cmd.CombinedOutput()
	}
	intact, err := filepath.Abs(pythonClient + "/src")
	require.NoError(t, err)
	passes := map[string]bool{}
	for _, m := range pythonMutants() {
		if !regexp.MustCompile(*only).MatchString(m.name) {
			continue
		}
		t.Run(m.name, func(t *testing.T) {
			if !passes[m.test] {
				out, err := run(t, intact, m.test)
				require.NoError(t, err, "%s fails without the mutant:\n%s", m.test, out)
				passes[m.test] = true
			}
			out, _ := run(t, m.source(t), m.test)
			assert.Contains(t, string(out), "\nFAIL: "+m.test, "the mutant was not caught")
		})
	}
}

// Every mutant of the Python client must still match its source, and name a test.
func TestPythonTableIsUpToDate(t *testing.T) {
	tests, err := os.ReadFile(pythonClient + "/tests/test_interruption.py")
	require.NoError(t, err)
	for _, m := range pythonMutants() {
		m.edited(t)
		assert.True(t, strings.Contains(string(tests), "def "+m.test+"("), "%s names no test", m.name)
	}
}

// edited returns the text of m's file with its edit.
func (m pythonMutant) edited(t *testing.T) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(pythonClient, "src/leasenode", m.file))
	require.NoError(t, err)
	require.Equal(t, 1, strings.Count(string(text), m.old), "the pattern of %s must occur once in %s", m.name, m.file)
	return strings.Replace(string(text), m.old, m.new, 1)
}

// source returns a directory for PYTHONPATH, with a copy of the package that has m's edit.
func (m pythonMutant) source(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(dir, os.DirFS(pythonClient+"/src")))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "leasenode", m.file), []byte(m.edited(t)), 0o600))
	return dir
}
