package local

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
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

// Corrupt returns the error for a file that cannot be used.
func Corrupt(f catalog.File, cause error) error { return &CorruptError{f, cause} }

func (e *CorruptError) Error() string {
	return fmt.Sprintf("%s is corrupt: %v", FileName(e.File), e.cause)
}

const filePrefix = "pages-"

// FileName returns the name of a file, both in the store and in a [Dir].
func FileName(f catalog.File) string {
	return filePrefix + f.Version.String() + "-from-" + f.Base.String() + ".ltx"
}

// ParseFileName is the inverse of [FileName].
func ParseFileName(name string) (f catalog.File, ok bool) {
	version, base, _ := strings.Cut(strings.TrimPrefix(name, filePrefix), "-from-")
	f.Version, _ = catalog.ParseVersion(version)
	f.Base, _ = catalog.ParseVersion(strings.TrimSuffix(base, ".ltx"))
	leadsForward := f.Base.TXID < f.Version.TXID && !f.Base.Epoch.After(f.Version.Epoch)
	return f, leadsForward && name == FileName(f)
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
	isKept := map[string]bool{}
	for _, f := range files {
		isKept[FileName(f)] = true
	}
	entries, err := os.ReadDir(string(d))
	for _, entry := range entries {
		if strings.HasPrefix(entry.Name(), filePrefix) && !isKept[entry.Name()] {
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
	if err != nil {
		return time.Time{}, err
	}
	return time.UnixMilli(header.Timestamp), nil
}

// UsedBytes returns the size of the database after a file, without its free pages. It returns 0 if the file lacks the
// first page, which changes whenever that size does. The error is as for [CaptureTime].
func UsedBytes(ctx context.Context, f catalog.File, fetch Fetcher) (used int64, err error) {
	const freePagesOffset = 36 // https://sqlite.org/fileformat2.html#the_database_header
	err = fetch(ctx, f, objects.Range{Length: min(f.Size, ltx.HeaderSize+2*ltx.MaxPageSize)}, func(beginning []byte) error {
		r, err := readPagesOf(f, bytes.NewReader(beginning))
		if err == nil && r.number == 1 {
			free := binary.BigEndian.Uint32(r.page[freePagesOffset:])
			used = (int64(r.decoder.Header().Commit) - int64(free)) * int64(len(r.page))
		}
		return err
	})
	return used, err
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
