//go:build !unix

package connlimit

import "time"

// processCPUTime assumes that the process always runs. Only differences are meaningful.
func processCPUTime() time.Duration { return time.Duration(time.Now().UnixNano()) }
