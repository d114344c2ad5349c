//go:build !linux && !darwin && !freebsd

package diskspace

import "errors"

func measure(string) (Space, error) { return Space{}, errors.ErrUnsupported }
