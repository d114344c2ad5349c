package statestore

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
)

// header is the first line of an object, in JSON. To extract the checkpoint that follows it:
//
//	tail -n +2 OBJECT > CHECKPOINT
type header struct {
	// Format is the version of the format.
	Format int `json:"leasenode_state"`
	// Key and Owner identify the writer's lease.
	Key   string `json:"key"`
	Owner string `json:"owner"`
	// Attempt is a random ID of the upload. It lets a retry recognize an object that the same upload has stored.
	Attempt string `json:"attempt"`
	// From is set only in an open marker, the object that a new owner writes first. It names the checkpoint that the
	// owner has restored, if there was one.
	From string `json:"from,omitempty"`
	// Bytes and SHA256 describe the payload.
	Bytes  int    `json:"bytes"`
	SHA256 string `json:"sha256"`
}

const format = 1

// encode returns an object that consists of h and checkpoint. It fills in the header's format, size and
// checksum.
func encode(h header, checkpoint []byte) ([]byte, error) {
	sum := sha256.Sum256(checkpoint)
	h.Format = format
	h.Bytes = len(checkpoint)
	h.SHA256 = hex.EncodeToString(sum[:])
	line, err := json.Marshal(h)
	if err != nil {
		return nil, err
	}
	object := make([]byte, 0, len(line)+1+len(checkpoint))
	object = append(object, line...)
	object = append(object, '\n')
	return append(object, checkpoint...), nil
}

// decode is the inverse of encode. The checkpoint aliases object.
func decode(object []byte) (header, []byte, error) {
	line, checkpoint, found := bytes.Cut(object, []byte("\n"))
	var h header
	if err := json.Unmarshal(line, &h); !found || err != nil || h.Format == 0 {
		return header{}, nil, errors.New("its header is missing or invalid")
	}
	if h.Format != format {
		return header{}, nil, fmt.Errorf("%w: it has format %d, but this version reads %d: "+
			"upgrade the statestore package",
			errors.ErrUnsupported, h.Format, format)
	}

	if len(checkpoint) != h.Bytes {
		return header{}, nil, fmt.Errorf("it has %d bytes instead of %d", len(checkpoint), h.Bytes)
	}
	if sum := sha256.Sum256(checkpoint); hex.EncodeToString(sum[:]) != h.SHA256 {
		return header{}, nil, errors.New("checksum mismatch")
	}
	return h, checkpoint, nil
}
