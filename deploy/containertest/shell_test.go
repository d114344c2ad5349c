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
)

// shell is one shell for all blocks, since later ones use functions and variables of earlier.
type shell struct {
	in     io.Writer
	out    *bufio.Reader
	script string // the file from which it reads a block
	stderr *os.File
}

// done begins the line that the shell prints after a block, with its exit code.
const done = "--- the block has ended with exit code "

func startShell(t *testing.T) *shell {
	t.Helper()
	dir := t.TempDir()
	s := &shell{script: filepath.Join(dir, "block.sh")}
	cmd := exec.Command("sh")
	cmd.Dir = root
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if s.stderr, err = os.Create(filepath.Join(dir, "stderr")); err != nil {
		t.Fatal(err)
	}
	cmd.Stderr = s.stderr
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = in.Close() // which ends it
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
	if err := os.WriteFile(s.script, []byte(commands), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := fmt.Fprintf(s.in, ". %s </dev/null\nprintf '\\n%s%%s\\n' $?\n", s.script, done); err != nil {
		t.Fatal(err)
	}
	var all strings.Builder
	for {
		line, err := s.out.ReadString('\n')
		if err != nil {
			t.Fatalf("the shell has ended in\n%s%v", commands, err)
		}
		if code, ended := strings.CutPrefix(line, done); ended {
			return all.String(), strings.TrimSpace(code)
		}
		all.WriteString(line)
	}
}
