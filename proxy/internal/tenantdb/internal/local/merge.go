package local

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/superfly/ltx"

	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
)

// The library's compactor is of no use here: it cannot set the transaction IDs or the time of its output, does not
// say which input is corrupt, and panics on some truncated ones.

// Merging is the argument of [Dir.MergeAs].
type Merging struct {
	// Inputs are consecutive files at [Dir.FilePath]. They may overlap.
	Inputs []catalog.File
	// Base and Version name the output, which may replace an input.
	Base, Version catalog.Version
	// Time is that of the output. Zero means that of the last input.
	Time time.Time
}

// Merge compacts consecutive files at [Dir.FilePath] into a new one there.
func (d Dir) Merge(ctx context.Context, files []catalog.File) (catalog.File, error) {
	return d.MergeAs(ctx, Merging{Inputs: files, Base: files[0].Base, Version: files[len(files)-1].Version})
}

// MergeAs writes one file with the latest content of each page in the inputs. The error is a [*CorruptError], or comes
// from ctx or the local disk.
func (d Dir) MergeAs(ctx context.Context, m Merging) (catalog.File, error) {
	merged := catalog.File{Base: m.Base, Version: m.Version}
	turns := beginTurns(ctx)
	defer turns.end()
	inputs := make([]*pageReader, len(m.Inputs))
	for i, f := range m.Inputs {
		file, err := os.Open(d.FilePath(f))
		if err != nil {
			return merged, err
		}
		defer file.Close()
		inputs[i], err = readPagesOf(f, turnReader{file, turns})
		if err != nil {
			return merged, err
		}
	}

	last := inputs[len(inputs)-1].decoder.Header()
	header := ltx.Header{
		Version: ltx.Version, Flags: headerFlags, PageSize: last.PageSize, Commit: last.Commit,
		MinTXID: ltx.TXID(m.Base.TXID + 1), MaxTXID: ltx.TXID(m.Version.TXID),
		Timestamp: cmp.Or(m.Time, time.UnixMilli(last.Timestamp)).UnixMilli(),
	}
	output, err := os.Create(d.FilePath(merged) + ".tmp")
	if err != nil {
		return merged, err
	}
	defer output.Close()
	if err := encodeLatest(ctx, output, header, inputs); err != nil {
		return merged, errors.Join(err, os.Remove(output.Name()))
	}
	merged.Size, err = output.Seek(0, io.SeekCurrent)
	if err != nil {
		return merged, err
	}
	return merged, errors.Join(output.Close(), os.Rename(output.Name(), d.FilePath(merged)))
}

// encodeLatest reads the inputs to their ends, which verifies them.
func encodeLatest(ctx context.Context, output io.Writer, header ltx.Header, inputs []*pageReader) error {
	encoder, done, err := borrowEncoder(ctx, output)
	if err != nil {
		return err
	}
	defer done()
	if err := encoder.EncodeHeader(header); err != nil {
		return err
	}
	for {
		var latest *pageReader // of those that are at the lowest page
		for _, r := range inputs {
			if r.number > 0 && (latest == nil || r.number <= latest.number) {
				latest = r
			}
		}
		if latest == nil {
			return cmp.Or(encoder.Close(), encoder.buffer.Flush())
		}
		number := latest.number
		if number <= header.Commit { // the database may have shrunk
			err = encoder.EncodePage(ltx.PageHeader{Pgno: number}, latest.page)
		}
		for _, r := range inputs {
			if err == nil && r.number == number {
				err = r.next()
			}
		}
		if err := cmp.Or(context.Cause(ctx), err); err != nil {
			return err
		}
	}
}

// OpenVerified opens a file at [Dir.FilePath], after [Dir.VerifyFile].
func (d Dir) OpenVerified(ctx context.Context, f catalog.File) (*os.File, error) {
	if err := d.VerifyFile(ctx, f); err != nil {
		return nil, fmt.Errorf("verify %s: %w", d.FilePath(f), err)
	}
	return os.Open(d.FilePath(f))
}

// VerifyFile reads a file at [Dir.FilePath]. The error is a [*CorruptError], or comes from ctx or the local disk.
func (d Dir) VerifyFile(ctx context.Context, f catalog.File) error {
	file, err := os.Open(d.FilePath(f))
	if err != nil {
		return err
	}
	defer file.Close()
	turns := beginTurns(ctx)
	defer turns.end()
	r, err := readPagesOf(f, turnReader{file, turns})
	for err == nil && r.number > 0 {
		err = cmp.Or(context.Cause(ctx), r.next())
	}
	return err
}

// pageReader decodes the pages of a file in order.
type pageReader struct {
	file    catalog.File
	input   *bufio.Reader
	decoder *ltx.Decoder
	number  uint32 // of page; 0 after the last, when the file's checksum has been verified
	page    []byte
}

// readPagesOf returns a reader that is at the first page.
func readPagesOf(f catalog.File, content io.Reader) (*pageReader, error) {
	r := &pageReader{file: f, input: bufio.NewReader(content)}
	r.decoder = ltx.NewDecoder(r.input)
	r.decoder.SetRetainPageIndex(false)
	if err := decodeHeader(r.decoder, f); err != nil {
		return nil, &CorruptError{f, err}
	}
	r.page = make([]byte, r.decoder.Header().PageSize)
	return r, r.next()
}

func (r *pageReader) next() (err error) {
	r.number, err = decodePage(r.decoder, r.input, r.page)
	if err == nil && r.number == 0 {
		err = r.decoder.Close()
	}
	if err != nil {
		return &CorruptError{r.file, err}
	}
	return nil
}
