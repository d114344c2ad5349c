//go:build !linux

package fsm

func dropPages(_, _ uintptr) {}
