package history

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
)

// Read parses the output of a [Recorder]. At a truncated or invalid line, it returns the preceding
// entries and an error.
func Read(in io.Reader) (Run, error) {
	var run Run
	decoder := json.NewDecoder(in)
	decoder.DisallowUnknownFields()
	for n := 1; ; n++ {
		var l jsonLine
		err := decoder.Decode(&l)
		if errors.Is(err, io.EOF) {
			return run, nil
		}
		if err == nil {
			err = run.addLine(l)
		}
		if err != nil {
			return run, fmt.Errorf("history: reading record %d: %w", n, err)
		}
	}
}
