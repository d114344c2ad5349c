package proccluster

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
)

// Limits on how much of a log is read.
const (
	maxOutputBytes = 64 << 20
	maxErrorBytes  = 1 << 20
	maxLineBytes   = 64 << 10 // for LastLines
)

// Output returns the process's log output since the last [Process.RotateLog], up to the last 64
// MiB.
func (p *Process) Output() string { return p.output(maxOutputBytes) }

func (p *Process) output(limit int64) string {
	log, err := os.Open(p.command.Log)
	if err != nil {
		return err.Error()
	}
	defer func() { _ = log.Close() }()

	// The file may begin with the output of earlier runs. logStart is where that of this process begins.
	start := p.logStart.Load()
	if info, err := log.Stat(); err == nil {
		start = max(start, info.Size()-limit)
	}

	text, err := io.ReadAll(io.NewSectionReader(log, start, limit))
	if err != nil {
		return err.Error()
	}
	return string(text)
}

// LastLines returns up to n of the most recent lines of output.
func (p *Process) LastLines(n int) string {
	lines := strings.Split(strings.TrimSpace(p.output(maxLineBytes)), "\n")
	return strings.Join(lines[max(0, len(lines)-n):], "\n")
}

// RotateLog rotates a log that exceeds maxBytes: it copies the last maxBytes to a file with the
// suffix ".1", replacing it, and truncates the log in place. A line written concurrently can be
// lost.
func (p *Process) RotateLog(maxBytes int64) error {
	log, err := os.OpenFile(p.command.Log, os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // the user has deleted it
	}
	if err != nil {
		return fmt.Errorf("rotate the log of %s: %w", p.command.Name, err)
	}
	defer func() { _ = log.Close() }()

	info, err := log.Stat()
	if err != nil {
		return err
	}
	if info.Size() <= maxBytes {
		return nil
	}

	if err := copyEnd(log, info.Size()-maxBytes, p.command.Log+".1"); err != nil {
		return fmt.Errorf("rotate the log of %s: %w", p.command.Name, err)
	}
	p.logStart.Store(0)
	if err := log.Truncate(0); err != nil {
		return fmt.Errorf("rotate the log of %s: %w", p.command.Name, err)
	}
	return nil
}

// copyEnd copies the lines that begin at or after offset start to path. start must be positive.
func copyEnd(log *os.File, start int64, path string) error {
	to, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	// Skip a partial first line, by discarding everything up to a newline. Begin one byte early: if a line
	// begins exactly at start, only the newline before it is discarded.
	const unlimited = 1 << 62
	from := bufio.NewReader(io.NewSectionReader(log, start-1, unlimited))
	_, err = from.ReadSlice('\n')
	if err != nil && !errors.Is(err, bufio.ErrBufferFull) && !errors.Is(err, io.EOF) {
		return errors.Join(err, to.Close())
	}
	_, err = io.Copy(to, from)
	return errors.Join(err, to.Close())
}
