package local

import (
	"bufio"
	"context"
	"io"
	"sync"

	"github.com/superfly/ltx"
)

// An [ltx.Encoder] takes 140 KiB, and a usual commit a few. Allocating one for each would keep the garbage collector busy.

type encodersKey struct{}

// WithEncoderPool returns a context whose captures reuse their encoders.
func WithEncoderPool(ctx context.Context) context.Context {
	return context.WithValue(ctx, encodersKey{}, new(sync.Pool))
}

// bufferedEncoder writes an LTX file.
type bufferedEncoder struct {
	ltx.Encoder
	buffer *bufio.Writer
	blank  *ltx.Encoder // is never used, but copied, because the library cannot reset an encoder
}

// borrowEncoder returns an encoder that is valid until done is called.
func borrowEncoder(ctx context.Context, output io.Writer) (e *bufferedEncoder, done func(), err error) {
	pool, ok := ctx.Value(encodersKey{}).(*sync.Pool)
	if !ok {
		pool = new(sync.Pool)
	}
	e, ok = pool.Get().(*bufferedEncoder)
	if !ok {
		e = &bufferedEncoder{buffer: bufio.NewWriterSize(nil, 32<<10)}
		e.blank, err = ltx.NewEncoder(e.buffer)
		if err != nil {
			return nil, nil, err
		}
	}
	e.Encoder = *e.blank
	e.buffer.Reset(output)
	return e, func() { pool.Put(e) }, nil
}
