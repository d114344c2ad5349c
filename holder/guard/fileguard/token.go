package fileguard

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/internal/base/atomicfile"
)

// tokenFile is the content of a token file, in JSON.
type tokenFile struct {
	Key   string `json:"key"`
	Epoch uint64 `json:"epoch"`
}

// readToken returns the epoch in the token file at path, or 0 if it does not exist. An unreadable
// file is an error, since ignoring it would admit stale tokens.
func readToken(path, key string) (uint64, error) {
	text, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("read the newest token of %q: %w", key, err)
	}
	var file tokenFile
	if err := json.Unmarshal(text, &file); err != nil {
		return 0, corrupt(path, key, err)
	}
	token := guard.Token(file)
	if err := token.Validate(); err != nil {
		return 0, corrupt(path, key, err)
	}
	if token.Key != key {
		return 0, corrupt(path, key, fmt.Errorf("it belongs to key %q", token.Key))
	}
	return token.Epoch, nil
}

// corrupt does not wrap err: an InvalidError would blame the caller's token.
func corrupt(path, key string, err error) error {
	return fmt.Errorf("token file for %q is corrupt: %s: %v; replace its contents with the current lease's token, as {\"key\": ..., \"epoch\": ...}", key, path, err)
}

// writeToken replaces the token file at path. When it returns nil, the token is on disk. After a
// crash the file has either the old token or the new one.
func writeToken(path string, token guard.Token) error {
	text, err := json.Marshal(tokenFile(token))
	if err != nil {
		return err
	}
	return atomicfile.Write(path, append(text, '\n'), 0o600)
}
