package inspect

import (
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/fsm"
)

// This file classifies the errors of a [replay]. One that the inspected data has caused is a [Problem]. For any other,
// such as a full scratch disk, the functions report false.

// snapshotProblem classifies the result of restoring the snapshot at path.
func snapshotProblem(path string, index uint64, err error) (Problem, bool) {
	p := Problem{Part: PartSnapshot, File: path, Index: index}
	corrupt, isCorrupt := errors.AsType[*fsm.CorruptSnapshotError](err)
	_, isUnsupported := errors.AsType[*fsm.UnknownSnapshotError](err)
	switch {
	case isCorrupt:
		p.Kind = Corrupt
		p.Location = fmt.Sprintf("offset %d", corrupt.Offset)
	case isUnsupported:
		p.Kind = Unsupported
		p.Location = "file contents"
	default:
		return Problem{}, false
	}
	p.Message = fmt.Sprintf("%s is intact, but cannot be used: %v", path, err)
	return p, true
}

// entryProblem classifies the result of applying an entry of the log at path.
func entryProblem(path string, index uint64, err error) (Problem, bool) {
	p := Problem{
		Part:     PartState,
		File:     path,
		Location: fmt.Sprintf("entry %d", index),
		Index:    index,
	}
	_, malformed := errors.AsType[*fsm.CorruptEntryError](err)
	_, broken := errors.AsType[*fsm.InvariantError](err)
	_, unsupported := errors.AsType[*fsm.UnknownEntryError](err)
	switch {
	case unsupported: // a newer binary wrote it
		p.Kind = Unsupported
	case malformed, broken:
		p.Kind = Corrupt
	default:
		return Problem{}, false
	}
	p.Message = fmt.Sprintf("%s contains an entry that cannot be applied: %v", p.File, err)
	return p, true
}

// stateProblem classifies the result of verifying the state of dir.
func stateProblem(dir string, index uint64, err error) (Problem, bool) {
	_, corrupt := errors.AsType[*fsm.CorruptStateError](err)
	_, broken := errors.AsType[*fsm.InvariantError](err)
	if !corrupt && !broken {
		return Problem{}, false
	}
	message := fmt.Sprintf("the state of %s violates an invariant: %v", dir, err)
	return Problem{Kind: Corrupt, Part: PartState, Index: index, Message: message}, true
}
