//go:build !linux

package supervisor

import "context"

// ReapStrays does nothing: only on Linux can this be process 1 of a container.
func ReapStrays(context.Context) {}
