package containertest_test

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// shell runs all blocks in one process, because they share functions and variables.
type shell struct {
	in     io.Writer
	out    *bufio.Reader
	script string // the file from which it reads a block
	stderr *os.File
}

// exitMarker begins the line that the shell prints after a block, with its exit code.
const exitMarker = "--- the block has ended with exit code "

func startShell(t *testing.T) *shell {
	t.Helper()
	dir := t.TempDir()
	s := &shell{script: filepath.Join(dir, "block.sh")}
	cmd := exec.Command("sh")
	cmd.Dir = root
	in, err := cmd.StdinPipe()
	require.NoError(t, err)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	s.stderr, err = os.Create(filepath.Join(dir, "stderr"))
	if err != nil {
		t.Fatal(err)
	}
	cmd.Stderr = s.stderr
	require.NoError(t, cmd.Start())
	t.Cleanup(func() {
		_ = in.Close() // the shell exits at EOF
		if err := cmd.Wait(); err != nil {
			t.Errorf("the shell: %v", err)
		}
		_ = s.stderr.Close()
		if text, err := os.ReadFile(s.stderr.Name()); t.Failed() && err == nil {
			t.Logf("standard error:\n%s", text)
		}
	})
	s.in, s.out = in, bufio.NewReader(out)
	return s
}

// run executes commands with empty standard input, and returns their standard output and the last
// exit code.
func (s *shell) run(t *testing.T, commands string) (printed, code string) {
	t.Helper()
	require.NoError(t, os.WriteFile(s.script, []byte(commands), 0o600))
	_, err := fmt.Fprintf(s.in, ". %s </dev/null\nprintf '\\n%s%%s\\n' $?\n", s.script, exitMarker)
	require.NoError(t, err)
	var all strings.Builder
	for {
		line, err := s.out.ReadString('\n')
		if err != nil {
			t.Fatalf("the shell exited while running\n%s%v", commands, err)
		}
		if code, ended := strings.CutPrefix(line, exitMarker); ended {
			return all.String(), strings.TrimSpace(code)
		}
		all.WriteString(line)
	}
}
