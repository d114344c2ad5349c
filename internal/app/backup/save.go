package backup

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/base/atomicfile"
	"github.com/leasenode/leasenode/lease"
)

// Save writes a backup to the file at path, verifies it, and describes it. The file appears when it
// is complete and on disk; one that was there is replaced then. A device or a pipe is written to.
// A PEM file is never replaced, since it may be the only copy of a private key.
func Save(path string, write func(io.Writer) error) (Summary, error) {
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		to, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err != nil {
			return Summary{}, fmt.Errorf("open the place of the backup: %w", err)
		}
		s, err := Verify(to, write)
		return s, errors.Join(err, to.Close())
	}
	if isPEM(path) {
		return Summary{}, fmt.Errorf("%s contains a key or a certificate: save the backup to another file", path)
	}
	return save(filepath.Dir(path), write, func(Summary) string { return path })
}

func isPEM(path string) bool {
	const begin = "-----BEGIN "
	file, err := os.Open(path)
	if err != nil {
		return false
	}
	defer func() { _ = file.Close() }() // it was only read
	head, err := io.ReadAll(io.LimitReader(file, int64(len(begin))))
	return err == nil && string(head) == begin
}

// save writes a backup in dir, and gives it the path that place returns when it is complete.
func save(dir string, write func(io.Writer) error, place func(Summary) string) (Summary, error) {
	file, err := os.CreateTemp(dir, partialPattern)
	if err != nil {
		return Summary{}, fmt.Errorf("create the backup: %w", err)
	}
	s, err := Verify(file, write)
	if err != nil {
		return Summary{}, errors.Join(err, atomicfile.Discard(file))
	}
	return s, atomicfile.Commit(file, place(s))
}

// Verify has write write a backup to the given writer, reads it on the way, and describes it.
func Verify(to io.Writer, write func(io.Writer) error) (Summary, error) {
	reader, writer := io.Pipe()
	type result struct {
		summary Summary
		err     error
	}
	verified := make(chan result, 1)
	go func() {
		b, err := fsm.ReadBackup(reader, func(lease.Record) error { return nil })
		_ = reader.CloseWithError(err) // it ends the writing; never fails
		verified <- result{summarize(b), err}
	}()
	err := write(io.MultiWriter(to, writer))
	_ = writer.CloseWithError(err) // never fails
	r := <-verified
	if err != nil {
		return Summary{}, err
	}
	return r.summary, r.err
}

// Read verifies the backup at path, and describes it.
func Read(path string) (Summary, error) {
	b, err := forEach(path, func(lease.Record) error { return nil })
	return summarize(b), err
}

// forEach calls each with the records of the backup at path. What it was called with counts only if
// the error is nil.
func forEach(path string, each func(lease.Record) error) (fsm.Backup, error) {
	file, err := os.Open(path)
	if err != nil {
		return fsm.Backup{}, fmt.Errorf("open the backup: %w", err)
	}
	defer func() { _ = file.Close() }() // it was only read
	b, err := fsm.ReadBackup(file, each)
	if err != nil {
		return fsm.Backup{}, fmt.Errorf("%s: %w", path, err)
	}
	return b, nil
}
