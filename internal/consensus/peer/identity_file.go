package peer

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/leasenode/leasenode/internal/base/atomicfile"
	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// This file reads and encodes identity.json, which holds a node's [Identity] as indented JSON with a checksum.

// ReadIdentity reads the identity in dir without changing it. If there is none, the error is
// [fs.ErrNotExist]; if it has another format, [errors.ErrUnsupported].
func ReadIdentity(dir string) (*Identity, error) {
	path := filepath.Join(dir, IdentityFile)
	raw, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("read node identity: %w", err)
	}

	corrupt := func(problem string) error {
		return &storage.CorruptError{File: path, Location: "file contents", Problem: problem}
	}
	if !checksumMatches(raw) {
		return nil, corrupt("checksum mismatch")
	}

	identity := &Identity{path: path, write: atomicfile.Write}
	if err := json.Unmarshal(raw, identity); err != nil {
		return nil, corrupt(err.Error())
	}
	if identity.Format != identityFormat {
		return nil, fmt.Errorf("%w: %s has format %d, this binary supports %d: use the leasenode version that wrote it",
			errors.ErrUnsupported, path, identity.Format, identityFormat)
	}

	// The file must have exactly the bytes that encode returns.
	if written, err := identity.encode(); err != nil || !bytes.Equal(written, raw) {
		return nil, corrupt("non-canonical encoding")
	}

	identity.witnesses, err = readWitnesses(dir)
	if err != nil {
		return nil, err
	}
	return identity, nil
}

// checksumField precedes the checksum in files of all formats.
const checksumField = `"checksum": "`

// checksumMatches reports whether the checksum in a file matches the rest of the file.
func checksumMatches(raw []byte) bool {
	before, rest, found := bytes.Cut(raw, []byte(checksumField))
	sum, after, ended := bytes.Cut(rest, []byte(`"`))
	if !found || !ended {
		return false
	}

	// The checksum covers the file with an empty checksum field, and without the final newline.
	body := slices.Concat(before, []byte(checksumField+`"`), bytes.TrimSuffix(after, []byte("\n")))
	want := sha256.Sum256(body)
	return string(sum) == hex.EncodeToString(want[:])
}

// encode updates the checksum, and returns the contents of the file.
func (i *Identity) encode() ([]byte, error) {
	i.Checksum = ""
	body, err := json.MarshalIndent(i, "", "  ")
	if err != nil {
		return nil, err
	}
	sum := sha256.Sum256(body)
	i.Checksum = hex.EncodeToString(sum[:])
	raw, err := json.MarshalIndent(i, "", "  ")
	return append(raw, '\n'), err
}

// rejectLeftovers returns an error if a directory has a log or snapshots but no identity. With a
// log and a new identity, the node could vote twice. With a snapshot it would start from that
// state, even if it is another cluster's, and replicate it to the others.
func rejectLeftovers(dir string) error {
	reject := func(left string) error {
		return &storage.CorruptError{
			File:     filepath.Join(dir, IdentityFile),
			Location: "directory entry",
			Problem:  "file is missing, but the directory contains " + left,
		}
	}
	if _, err := os.Stat(filepath.Join(dir, storage.LogFile)); !errors.Is(err, fs.ErrNotExist) {
		return reject("a log")
	}

	found, err := storage.HasSnapshots(dir)
	switch {
	case err != nil:
		return fmt.Errorf("look for snapshots: %w", err)
	case found:
		return reject("a snapshot")
	}
	return nil
}
