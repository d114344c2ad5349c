package tenantdb

import (
	"archive/tar"
	"bufio"
	"cmp"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/leasenode/leasenode/proxy/internal/objects"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/local"
)

// A log is a tar.gz of files, each of which is a snapshot, or leads from the version before it. Consecutive uploads
// mostly have the same pages, so it is much smaller than they are.

const (
	// logPartBytes is how much of a log is in memory while it is read.
	logPartBytes = 1 << 20
	// maxUnpackedBytes keeps a corrupt log from filling the disk. A file can grow a little when it gets another base.
	maxUnpackedBytes = 2 * catalog.MaxLogBytes
)

// writeLog packs files of dir.
func writeLog(ctx context.Context, output io.Writer, dir local.Dir, files []catalog.File) error {
	buffer := bufio.NewWriterSize(output, 32<<10)
	compressed, err := gzip.NewWriterLevel(buffer, gzip.BestSpeed)
	if err != nil {
		return err
	}
	log := tar.NewWriter(compressed)
	copyBuffer := make([]byte, 32<<10)
	for _, f := range files {
		content, err := os.Open(dir.FilePath(f))
		if err != nil {
			return err
		}
		err = log.WriteHeader(&tar.Header{Name: local.FileName(f), Size: f.Size, Mode: 0o600})
		if err == nil {
			_, err = io.CopyBuffer(log, io.LimitReader(content, f.Size), copyBuffer)
		}
		if err := cmp.Or(err, content.Close(), context.Cause(ctx)); err != nil {
			return err
		}
	}
	return cmp.Or(log.Close(), compressed.Close(), buffer.Flush())
}

// errCorruptLog means that a log is malformed, or does not have what its name says.
var errCorruptLog = errors.New("the history file is corrupt")

// unpackLog writes the uploads of a stored log to dir, and verifies them. The error is errCorruptLog, or comes from the
// store or the local disk. A corrupt log leaves dir unchanged, because that may have the same uploads from another log.
func (t tenant) unpackLog(ctx context.Context, e catalog.Entry, dir local.Dir) ([]catalog.Upload, error) {
	temp, err := os.MkdirTemp(string(dir), "log-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(temp)
	unverified := local.Dir(temp)

	stored := &objectReader{ctx: ctx, tenant: t, name: t.entryName(e), size: e.Size}
	uploads, err := readLog(ctx, bufio.NewReaderSize(stored, int(min(e.Size, logPartBytes))), e, unverified)
	if err != nil {
		if _, isLocal := errors.AsType[*fs.PathError](err); !isLocal {
			err = fmt.Errorf("%w: %v", errCorruptLog, err)
		}
		return nil, cmp.Or(stored.err, context.Cause(ctx), err)
	}
	for _, u := range uploads {
		if err := os.Rename(unverified.FilePath(u.File), dir.FilePath(u.File)); err != nil {
			return nil, err
		}
	}
	return uploads, nil
}

func readLog(ctx context.Context, input io.Reader, e catalog.Entry, dir local.Dir) (uploads []catalog.Upload, err error) {
	compressed, err := gzip.NewReader(input)
	if err != nil {
		return nil, err
	}
	content := io.LimitReader(compressed, maxUnpackedBytes)
	log := tar.NewReader(content)
	for previous := e.From; previous != e.Version; previous = uploads[len(uploads)-1].Version {
		header, err := log.Next()
		if err != nil {
			return nil, err
		}
		f, isFile := local.ParseFileName(header.Name)
		follows := (f.IsSnapshot() || f.Base == previous) && f.Version.Compare(previous) > 0
		if !isFile || !follows {
			return nil, fmt.Errorf("%.100q does not follow version %v", header.Name, previous)
		}
		f.Size = header.Size
		uploads = append(uploads, catalog.Upload{File: f, Previous: previous})
		if err := saveFile(ctx, dir, f, log); err != nil {
			return nil, err
		}
		uploads[len(uploads)-1].Time, err = local.CaptureTime(ctx, f, dir.Read)
		if err != nil {
			return nil, err
		}
	}
	_, err = io.Copy(io.Discard, content) // the checksum is at the end, and covers the names too
	return uploads, err
}

func saveFile(ctx context.Context, dir local.Dir, f catalog.File, content io.Reader) error {
	file, err := os.Create(dir.FilePath(f))
	if err != nil {
		return err
	}
	// Without the wrapper, an error of content would pass for one of the file.
	_, err = io.Copy(struct{ io.Writer }{file}, content)
	if err := cmp.Or(err, file.Close()); err != nil {
		return err
	}
	return dir.VerifyFile(ctx, f)
}

func filesOf(uploads []catalog.Upload) []catalog.File {
	files := make([]catalog.File, len(uploads))
	for i, u := range uploads {
		files[i] = u.File
	}
	return files
}

// objectReader reads a stored object, with a request for each call.
type objectReader struct {
	ctx          context.Context
	tenant       tenant
	name         string
	offset, size int64
	err          error // of the store, which must not pass for corruption
}

func (r *objectReader) Read(p []byte) (n int, err error) {
	if r.offset < r.size {
		part := objects.Range{Offset: r.offset, Length: min(int64(len(p)), r.size-r.offset)}
		r.err = r.tenant.fetchObject(r.ctx, r.name, part, func(data []byte) error {
			n = copy(p, data)
			return nil
		})
	}
	r.offset += int64(n)
	if n == 0 {
		return 0, cmp.Or(r.err, io.EOF)
	}
	return n, nil
}
