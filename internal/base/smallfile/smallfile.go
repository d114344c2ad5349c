// Package smallfile reads files that are needed whole, such as certificates and tokens. It stops at a limit, so that a
// wrong path cannot exhaust the memory.
//
// It is the one place that decodes the text and PEM files that users write. Such a file is used whole, or rejected with
// an error that names it.
package smallfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
)

const (
	// MaxBytes is the limit of [Read]. A bundle of all public CAs has about a twentieth of that.
	MaxBytes = 4 << 20
	// MaxTokenBytes is the limit of [ReadToken] and [ParseToken], including white space.
	MaxTokenBytes = 16 << 10
)

// ErrRejected is wrapped by the errors about a file's size or content.
var ErrRejected = errors.New("it must be")

// Read is [ReadUpTo] with [MaxBytes].
func Read(path string) ([]byte, error) { return ReadUpTo(path, MaxBytes) }

// ReadUpTo is like [os.ReadFile], but rejects a file of more than limit bytes, which is a multiple of 1 KiB. Each error
// is an [*fs.PathError].
func ReadUpTo(path string, limit int) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	content, err := io.ReadAll(io.LimitReader(file, int64(limit)+1))
	if err != nil {
		return nil, err
	}
	if len(content) > limit {
		return nil, &fs.PathError{Op: "read", Path: path, Err: tooLarge("file", limit)}
	}
	return content, nil
}

// IsStream reports whether path is a pipe or a device, whose content may be readable only once.
func IsStream(path string) bool {
	info, err := os.Stat(path)
	return err == nil && !info.Mode().IsRegular() && !info.IsDir()
}

// ReadText is like [Read] for a UTF-8 file. It removes byte order marks, of which joined files can have several.
func (r *Reader) ReadText(path string) ([]byte, error) { return r.readText(path, MaxBytes) }

func (r *Reader) readText(path string, limit int) ([]byte, error) {
	content, err := r.ReadUpTo(path, limit)
	if err != nil {
		return nil, err
	}
	if bytes.IndexByte(content, 0) >= 0 {
		err := fmt.Errorf("the file is UTF-16 or binary: %w text, saved as UTF-8", ErrRejected)
		return nil, &fs.PathError{Op: "read", Path: path, Err: err}
	}
	return bytes.ReplaceAll(content, []byte("\ufeff"), nil), nil
}

func tooLarge(what string, limit int) error {
	size := fmt.Sprintf("%d KiB", limit>>10)
	if limit%(1<<20) == 0 {
		size = fmt.Sprintf("%d MiB", limit>>20)
	}
	return fmt.Errorf("the %s is too large: %w at most %s", what, ErrRejected, size)
}

// ReadToken returns the result of [ParseToken] for a UTF-8 file. Each error is an [*fs.PathError].
func ReadToken(path string) (string, error) { return new(Reader).ReadToken(path) }

// ReadToken is like the function [ReadToken].
func (r *Reader) ReadToken(path string) (string, error) {
	content, err := r.readText(path, MaxTokenBytes)
	if err != nil {
		return "", err
	}
	token, err := ParseToken(content)
	if err != nil {
		return "", &fs.PathError{Op: "read", Path: path, Err: err}
	}
	return token, nil
}

// ParseToken returns a bearer token without a byte order mark or white space around it. It rejects one that gRPC
// cannot carry. The error does not quote it.
func ParseToken(text []byte) (string, error) {
	if len(text) > MaxTokenBytes {
		return "", tooLarge("token", MaxTokenBytes)
	}
	token := bytes.TrimSpace(bytes.TrimPrefix(text, []byte("\ufeff")))
	if bytes.ContainsFunc(token, func(r rune) bool { return r < ' ' || r > '~' }) {
		const problem = "the token has a line break or another invalid character"
		return "", fmt.Errorf("%s: %w one line of ASCII text", problem, ErrRejected)
	}
	return string(token), nil
}
