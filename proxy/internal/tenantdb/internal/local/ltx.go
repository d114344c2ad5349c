package local

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/benbjohnson/litestream"
	"github.com/benbjohnson/litestream/file"
	"github.com/superfly/ltx"
	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
)

// This file restores and merges LTX files, Litestream's format for a set of database pages. Each file covers a
// range of transaction IDs, from Min to Max. One that starts at 1 is a "snapshot", and has every page. A
// "chain" is a snapshot and the files that continue it, such as 1-40, 41-50 and 51-51.

// maxDownloads limits the concurrent downloads of one restore.
const maxDownloads = 32

// headerFlags omits the checksum of the whole database, as Litestream does. Each file still has its own.
const headerFlags = ltx.HeaderFlagNoChecksum

// ErrCorrupt means that an LTX file is malformed, or does not match its checksum.
var ErrCorrupt = errors.New("a file is corrupt")

// FileName returns Litestream's name for a file.
func FileName(f catalog.File) string { return ltx.FormatFilename(ltx.TXID(f.Min), ltx.TXID(f.Max)) }

// ParseFileName is the inverse of [FileName].
func ParseFileName(name string) (f catalog.File, ok bool) {
	first, last, err := ltx.ParseFilename(name)
	return catalog.File{Min: uint64(first), Max: uint64(last)}, err == nil && 0 < first && first <= last
}

// Level returns the compaction level at which Litestream looks for a file.
//
// Litestream keeps single transactions at level 0, merged files above that, and snapshots at a level of their own.
func Level(f catalog.File) int {
	switch {
	case f.IsSnapshot():
		return litestream.SnapshotLevel
	case f.Min < f.Max:
		return 1
	default:
		return 0
	}
}

// CaptureTime reads the beginning of an LTX file, and returns when its last commit was captured. The error is
// [ErrCorrupt], or that of content.
func CaptureTime(content io.Reader) (time.Time, error) {
	beginning, err := io.ReadAll(io.LimitReader(content, ltx.HeaderSize))
	if err != nil {
		return time.Time{}, err
	}
	var header ltx.Header
	if err := header.UnmarshalBinary(beginning); err != nil {
		return time.Time{}, fmt.Errorf("%w: %v", ErrCorrupt, err)
	}
	return time.UnixMilli(header.Timestamp), nil
}

// Fetcher opens a stored file.
type Fetcher func(context.Context, catalog.File) (io.ReadCloser, error)

// Restore writes the database of a chain to the directory. The error is [ErrCorrupt], or comes from fetch or
// from the local disk. It downloads the files first, so that a failing network never passes for corruption.
func (d Dir) Restore(ctx context.Context, chain []catalog.File, fetch Fetcher) error {
	if len(chain) == 0 {
		return nil
	}
	downloads := file.NewReplicaClient(string(d))
	defer os.RemoveAll(litestream.LTXDir(string(d)))

	if err := os.MkdirAll(downloads.LTXLevelDir(0), 0o700); err != nil {
		return err
	}
	group, downloading := errgroup.WithContext(ctx)
	group.SetLimit(maxDownloads)
	for _, f := range chain {
		group.Go(func() error { return fetch.download(downloading, f, downloads.LTXLevelDir(0)) })
	}

	if err := group.Wait(); err != nil {
		return err
	}

	// Litestream restores from the downloaded files, as if they were a replica on the local disk.
	turns := beginTurns(ctx)
	defer turns.end()
	last := chain[len(chain)-1]
	options := litestream.RestoreOptions{OutputPath: d.Path(), TXID: ltx.TXID(last.Max)}
	err := litestream.NewReplicaWithClient(nil, bufferedClient{downloads, turns}).Restore(ctx, options)

	// A failure that comes neither from the operating system nor from ctx must be due to the files' content.
	_, fromSystem := errors.AsType[syscall.Errno](err)
	corrupt := err != nil && !fromSystem && ctx.Err() == nil
	if !corrupt {
		return err
	}
	return fmt.Errorf("%w in epoch %d: %v", ErrCorrupt, last.Epoch, err)
}

// download copies a stored file into dir, and checks its structure.
func (fetch Fetcher) download(ctx context.Context, f catalog.File, dir string) error {
	content, err := fetch(ctx, f)
	if err != nil {
		return err
	}
	defer content.Close()

	file, err := os.Create(filepath.Join(dir, FileName(f)))
	if err != nil {
		return err
	}
	defer file.Close()

	size, err := io.Copy(file, content)
	if err != nil {
		return err
	}
	if !hasHeaderOf(file, f) || !hasPageLengths(file, size) || !hasTrailer(file, size) {
		return fmt.Errorf("%w in epoch %d: %s", ErrCorrupt, f.Epoch, FileName(f))
	}
	return nil
}

// hasHeaderOf reports whether the file's header has the transaction IDs of f. A file that was stored under the
// wrong name passes its checksum, but would restore another version.
func hasHeaderOf(file io.ReaderAt, f catalog.File) bool {
	header, _, err := ltx.DecodeHeader(io.NewSectionReader(file, 0, ltx.HeaderSize))
	return err == nil && uint64(header.MinTXID) == f.Min && uint64(header.MaxTXID) == f.Max
}

// hasPageLengths reports whether every page has a possible length, and the pages end before the trailer. Litestream
// allocates that length before it verifies the checksum, so one corrupt byte could cost 4 GiB.
func hasPageLengths(file io.ReaderAt, size int64) bool {
	const maxLength = 2 * ltx.MaxPageSize // compression can enlarge a page slightly
	pages := bufio.NewReaderSize(io.NewSectionReader(file, 0, size-ltx.TrailerSize), 32<<10)
	skip := ltx.HeaderSize
	for {
		if _, err := pages.Discard(skip); err != nil {
			return false
		}
		var page struct {
			ltx.PageHeader
			Length uint32
		}
		if err := binary.Read(pages, binary.BigEndian, &page); err != nil {
			return false
		}
		if page.IsZero() { // the page index follows
			return true
		}
		if page.Flags != ltx.PageHeaderFlagSize || page.Length > maxLength {
			return false
		}
		skip = int(page.Length)
	}
}

// hasTrailer reports whether the file ends as a complete LTX file does. On a truncated file, Litestream can panic
// in a goroutine of its own, which would crash this process.
func hasTrailer(file io.ReaderAt, size int64) bool {
	// These are the last 24 bytes of a complete file. The database checksum is 0 because of headerFlags.
	var end struct{ IndexBytes, DatabaseChecksum, FileChecksum uint64 }
	length := int64(binary.Size(end))
	if err := binary.Read(io.NewSectionReader(file, size-length, length), binary.BigEndian, &end); err != nil {
		return false
	}
	hasFileChecksum := end.FileChecksum&uint64(ltx.ChecksumFlag) != 0
	return end.IndexBytes < uint64(size) && end.DatabaseChecksum == 0 && hasFileChecksum
}

// bufferedClient adds buffering to the files that Litestream reads. Without it, each page takes three system calls.
type bufferedClient struct {
	litestream.ReplicaClient
	turns *turns
}

func (c bufferedClient) OpenLTXFile(
	ctx context.Context, level int, first, last ltx.TXID, offset, size int64,
) (io.ReadCloser, error) {
	file, err := c.ReplicaClient.OpenLTXFile(ctx, level, first, last, offset, size)
	if err != nil {
		return nil, err
	}
	return struct {
		io.Reader
		io.Closer
	}{bufio.NewReaderSize(turnReader{file, c.turns}, 32<<10), file}, nil
}

// Merge compacts consecutive files at [Dir.FilePath] into a new one there.
func (d Dir) Merge(ctx context.Context, files []catalog.File) (catalog.File, error) {
	merged := catalog.File{Epoch: files[0].Epoch, Min: files[0].Min, Max: files[len(files)-1].Max}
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

// compact writes one LTX file with the latest version of each page in the inputs.
func compact(ctx context.Context, output io.Writer, inputs []io.Reader) error {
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
