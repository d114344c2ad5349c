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

// Save calls write to produce a backup, stores it at path, verifies it and returns its summary.
//
// A regular file is replaced
// atomically and durably; a device or pipe is written directly. A PEM file is never replaced,
// because it may be the only copy of a private key. Symbolic links are followed.
func Save(path string, write func(io.Writer) error) (Summary, error) {
	if info, err := os.Stat(path); err == nil && !info.Mode().IsRegular() {
		to, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err != nil {
			return Summary{}, fmt.Errorf("open the backup destination: %w", err)
		}
		s, err := Verify(to, write)
		return s, errors.Join(err, to.Close())
	}
	path, err := atomicfile.Resolve(path)
	if err != nil {
		return Summary{}, fmt.Errorf("open the backup destination: %w", err)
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
	defer func() { _ = file.Close() }() // read-only
	head, err := io.ReadAll(io.LimitReader(file, int64(len(begin))))
	return err == nil && string(head) == begin
}

// save writes a backup to a temporary file in dir, then renames it to the path that target returns.
func save(dir string, write func(io.Writer) error, target func(Summary) string) (Summary, error) {
	file, err := os.CreateTemp(dir, partialPattern)
	if err != nil {
		return Summary{}, fmt.Errorf("create the backup: %w", err)
	}
	s, err := Verify(file, write)
	if err != nil {
		return Summary{}, errors.Join(err, atomicfile.Discard(file))
	}
	return s, atomicfile.Commit(file, target(s))
}

// Verify calls write to produce a backup, copies it to dest, and returns its summary. A goroutine verifies the
// bytes as they pass, so dest need not be readable.
func Verify(dest io.Writer, write func(io.Writer) error) (Summary, error) {
	reader, writer := io.Pipe()
	type result struct {
		summary Summary
		err     error
	}
	verified := make(chan result, 1)
	go func() {
		b, err := fsm.ReadBackup(reader, func(lease.Record) error { return nil })
		_ = reader.CloseWithError(err) // unblocks the writer; never fails
		verified <- result{summarize(b), err}
	}()
	err := write(io.MultiWriter(dest, writer))
	_ = writer.CloseWithError(err) // never fails
	r := <-verified
	if err != nil {
		return Summary{}, err
	}
	return r.summary, r.err
}

// Read verifies the backup at path, or on standard input for "-", and returns its summary.
func Read(path string) (Summary, error) {
	file, err := open(path, 0)
	if err != nil {
		return Summary{}, err
	}
	defer closeInput(file)
	b, err := forEach(file.Name(), file, func(lease.Record) error { return nil })
	return summarize(b), err
}

// open opens the backup at path for reading, with additional flags. For "-", it returns standard input.
func open(path string, flags int) (*os.File, error) {
	if path == "-" {
		return os.Stdin, nil
	}
	file, err := os.OpenFile(path, os.O_RDONLY|flags, 0)
	if err != nil {
		return nil, fmt.Errorf("open the backup: %w", err)
	}
	return file, nil
}

// closeInput closes a file that [open] has returned.
func closeInput(file *os.File) {
	if file != os.Stdin {
		_ = file.Close() // read-only
	}
}

// forEach calls each for every record of the backup in r, which is the file at path. The records are trustworthy only
// if it returns nil.
func forEach(path string, r io.Reader, each func(lease.Record) error) (fsm.Backup, error) {
	b, err := fsm.ReadBackup(r, each)
	if err != nil {
		return fsm.Backup{}, fmt.Errorf("%s: %w", path, err)
	}
	return b, nil
}
