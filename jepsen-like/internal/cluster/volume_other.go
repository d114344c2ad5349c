//go:build !linux

package cluster

import "errors"

type volume struct{}

// CheckPowerCuts returns why this process cannot cut the power of nodes.
func CheckPowerCuts() error { return errors.New("a power cut needs Linux") }

func openVolume(string) (*volume, error) { return nil, CheckPowerCuts() }
func (*volume) loseUnsynced() error      { return CheckPowerCuts() }
func (*volume) close() error             { return nil }
