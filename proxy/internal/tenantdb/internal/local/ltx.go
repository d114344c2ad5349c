package local

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/superfly/ltx"

	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
)

// The files of a [catalog.Catalog] are in LTX, Litestream's format for a set of database pages.

// headerFlags omits the checksum of the whole database, as Litestream does. Each file still has its own.
const headerFlags = ltx.HeaderFlagNoChecksum

// CorruptError means that a file is malformed, or does not match its checksum.
type CorruptError struct {
	File  catalog.File
	cause error
}

func (e *CorruptError) Error() string {
	return fmt.Sprintf("%s is corrupt: %v", FileName(e.File), e.cause)
}

const filePrefix = "pages-"

// FileName returns the name of a file, both in the store and in a [Dir].
func FileName(f catalog.File) string {
	return fmt.Sprintf("%s%v-from-%v.ltx", filePrefix, f.Version, f.Base)
}

// FilePath returns where a file is after [Dir.Restore], [Copy.Capture] or [Dir.Merge].
func (d Dir) FilePath(f catalog.File) string { return filepath.Join(string(d), FileName(f)) }

// RemoveFiles deletes local files. One that cannot be deleted stays until the directory is.
func (d Dir) RemoveFiles(files []catalog.File) {
	for _, f := range files {
		_ = os.Remove(d.FilePath(f))
	}
}

// keepOnly deletes the directory's other LTX files.
func (d Dir) keepOnly(files []catalog.File) error {
	entries, err := os.ReadDir(string(d))
	for _, entry := range entries {
		isKept := slices.ContainsFunc(files, func(f catalog.File) bool { return FileName(f) == entry.Name() })
		if strings.HasPrefix(entry.Name(), filePrefix) && !isKept {
			err = errors.Join(err, os.Remove(filepath.Join(string(d), entry.Name())))
		}
	}
	return err
}

// CaptureTime returns when the last commit in a stored file was captured. The error is a [*CorruptError], or that of
// fetch.
func CaptureTime(ctx context.Context, f catalog.File, fetch Fetcher) (time.Time, error) {
	var header ltx.Header
	err := fetch(ctx, f, objects.Range{Length: ltx.HeaderSize}, func(beginning []byte) error {
		if err := header.UnmarshalBinary(beginning); err != nil {
			return &CorruptError{f, err}
		}
		return nil
	})
	return time.UnixMilli(header.Timestamp), err
}

// Read is the [Fetcher] of the directory's own files.
func (d Dir) Read(_ context.Context, f catalog.File, part objects.Range, save func([]byte) error) error {
	file, err := os.Open(d.FilePath(f))
	if err != nil {
		return err
	}
	defer file.Close()
	data, err := io.ReadAll(io.NewSectionReader(file, part.Offset, part.Length))
	if err != nil {
		return err
	}
	return save(data)
}

// Merge compacts consecutive files at [Dir.FilePath] into a new one there.
func (d Dir) Merge(ctx context.Context, files []catalog.File) (catalog.File, error) {
	merged := catalog.File{Base: files[0].Base, Version: files[len(files)-1].Version}
	turns := beginTurns(ctx)
	defer turns.end()
	var inputs []io.Reader
	for _, f := range files {
		input, err := os.Open(d.FilePath(f))
		if err != nil {
			return merged, err
		}
		defer input.Close()
		inputs = append(inputs, bufio.NewReader(turnReader{input, turns}))
	}

	output, err := os.Create(d.FilePath(merged))
	if err != nil {
		return merged, err
	}
	defer output.Close()

	unbind := context.AfterFunc(ctx, func() { _ = output.Close() }) // the compactor ignores its context
	defer unbind()
	if err := compact(ctx, output, inputs); err != nil {
		return merged, errors.Join(err, os.Remove(output.Name()))
	}
	merged.Size, err = output.Seek(0, io.SeekCurrent)
	return merged, err
}

// OpenVerified opens a file at [Dir.FilePath], after it has verified its checksum.
func (d Dir) OpenVerified(ctx context.Context, f catalog.File) (*os.File, error) {
	file, err := os.Open(d.FilePath(f))
	if err != nil {
		return nil, err
	}
	turns := beginTurns(ctx)
	defer turns.end()
	if err := compact(ctx, io.Discard, []io.Reader{bufio.NewReader(turnReader{file, turns})}); err != nil {
		return nil, errors.Join(fmt.Errorf("verify %s: %w", file.Name(), err), file.Close())
	}
	return file, nil
}

// compact writes one LTX file with the latest version of each page in the inputs.
func compact(ctx context.Context, output io.Writer, inputs []io.Reader) (err error) {
	defer func() {
		if cause := recover(); cause != nil { // the decoder panics on some truncated files
			err = fmt.Errorf("a local file is corrupt: %v", cause)
		}
	}()
	buffer := bufio.NewWriterSize(output, 64<<10)
	compactor, err := ltx.NewCompactor(buffer, inputs)
	if err != nil {
		return err
	}
	compactor.HeaderFlags = headerFlags
	if err := compactor.Compact(ctx); err != nil {
		return err
	}
	return buffer.Flush()
}
