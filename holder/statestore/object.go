package statestore

import (
	"bytes"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
)

// heading is the first line of an object, in JSON. The image follows it:
//
//	tail -n +2 OBJECT > IMAGE
type heading struct {
	// Format is the version of the format.
	Format int `json:"leasenode_state"`
	// Key is the key, and Owner who has put the object.
	Key   string `json:"key"`
	Owner string `json:"owner"`
	// Attempt names the call that has put the object: no other call has the same.
	Attempt string `json:"attempt"`
	// From names, in an opening, the image with which the owner begins; empty if there is none.
	From string `json:"from,omitempty"`
	// Bytes and SHA256 are of what follows.
	Bytes  int    `json:"bytes"`
	SHA256 string `json:"sha256"`
}

const format = 1

func encode(h heading, image []byte) ([]byte, error) {
	sum := sha256.Sum256(image)
	h.Format, h.Bytes, h.SHA256 = format, len(image), hex.EncodeToString(sum[:])
	line, err := json.Marshal(h)
	if err != nil {
		return nil, err
	}
	object := make([]byte, 0, len(line)+1+len(image))
	return append(append(append(object, line...), '\n'), image...), nil
}

// decode returns what encode was given. The image is a part of object.
func decode(object []byte) (heading, []byte, error) {
	line, image, found := bytes.Cut(object, []byte("\n"))
	var h heading
	if err := json.Unmarshal(line, &h); !found || err != nil || h.Format == 0 {
		return heading{}, nil, errors.New("its header is missing or invalid")
	}
	if h.Format != format {
		return heading{}, nil, fmt.Errorf("it has format %d, but this version supports %d: upgrade", h.Format, format)
	}
	if len(image) != h.Bytes {
		return heading{}, nil, fmt.Errorf("it has %d bytes instead of %d", len(image), h.Bytes)
	}
	if sum := sha256.Sum256(image); hex.EncodeToString(sum[:]) != h.SHA256 {
		return heading{}, nil, errors.New("checksum mismatch")
	}
	return h, image, nil
}
