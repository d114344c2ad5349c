package app

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

const sqliteHeader = "SQLite format 3\x00"

// OtherDatabases returns the SQLite files that the descendants of this process have open for writing.
//
// It skips every file that this process has open, by whatever name. That includes the local copies, whose POSIX locks
// it would drop by closing another descriptor.
func OtherDatabases() (paths []string) {
	system, err := procfs.NewDefaultFS()
	if err != nil {
		return nil
	}
	processes, _ := descendants(system) // first, so that their copy is among the files below
	var own []os.FileInfo
	for _, descriptor := range descriptorsOf(os.Getpid()) {
		if info, err := os.Stat(descriptor); err == nil && info.Mode().IsRegular() {
			own = append(own, info)
		}
	}
	for _, process := range processes {
		for _, descriptor := range descriptorsOf(process.PID) {
			if path, ok := writableDatabase(descriptor, own); ok {
				paths = append(paths, path)
			}
		}
	}
	return paths
}

func descriptorsOf(pid int) []string {
	descriptors, _ := filepath.Glob(fmt.Sprintf("/proc/%d/fd/*", pid))
	return descriptors
}

// writableDatabase returns the path of a descriptor in /proc, if that is open for writing to a database other than own.
func writableDatabase(descriptor string, own []os.FileInfo) (path string, ok bool) {
	if link, err := os.Lstat(descriptor); err != nil || link.Mode()&unix.S_IWUSR == 0 {
		return "", false
	}
	// The descriptor may be reused for another file at any time. O_PATH pins the file, and does not affect its locks.
	fd, err := unix.Open(descriptor, unix.O_PATH|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", false
	}
	defer unix.Close(fd)
	pinned := fmt.Sprintf("/proc/self/fd/%d", fd)
	info, err := os.Stat(pinned)
	if err != nil || !info.Mode().IsRegular() {
		return "", false
	}
	if slices.ContainsFunc(own, func(file os.FileInfo) bool { return os.SameFile(file, info) }) {
		return "", false
	}
	path, _ = os.Readlink(pinned)
	if _, err := os.Stat(path); err != nil { // SQLite deletes its temporary databases as it opens them
		return "", false
	}
	return path, info.Size() > int64(len(sqliteHeader)) && hasSQLiteHeader(pinned)
}

func hasSQLiteHeader(path string) bool {
	file, err := os.Open(path)
	if err != nil {
		return false
	}
	defer file.Close()
	header, _ := io.ReadAll(io.LimitReader(file, int64(len(sqliteHeader))))
	return string(header) == sqliteHeader
}
