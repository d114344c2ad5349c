//go:build !unix

package dirowner

import "io/fs"

// accessOf attributes every file to root, so that [Check] always succeeds.
func accessOf(fs.FileInfo) access { return access{uid: rootID} }
