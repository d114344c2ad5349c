// Package dirowner keeps a command from leaving files that a service cannot use, as when root writes into the
// directory of a service that runs as another user.
//
// The command fails, instead of changing the owner of its files: the directory's owner could replace a part of the
// path with a symbolic link meanwhile, and so be given a file elsewhere.
package dirowner

import (
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"
)

const (
	rootID         = 0
	groupReadWrite = 0o060
	otherWrite     = 0o002
)

// access is what decides who can use a file.
type access struct {
	uid, gid int
	mode     fs.FileMode
}

// Check returns an error if the owner of dir could not use the files that this process creates there with the
// permissions perm. If dir does not exist, its nearest parent counts. If the process cannot write there at all, Check
// returns nil, and leaves that error to the caller's own attempt.
func Check(dir string, perm fs.FileMode) error {
	info, err := os.Stat(dir)
	if parent := filepath.Dir(dir); errors.Is(err, fs.ErrNotExist) && parent != dir {
		return Check(parent, perm)
	}
	if err != nil {
		return nil
	}
	directory := accessOf(info)
	if mayWrite(os.Geteuid(), directory, perm) {
		return nil
	}
	// The result depends on the umask, the setgid bit, and file systems that map users. So try it.
	file, err := probe(dir, perm)
	if err != nil || ownerCanUse(directory, file) {
		return nil
	}

	owner := strconv.Itoa(directory.uid)
	if account, err := user.LookupId(owner); err == nil {
		owner = account.Username
	}
	advice := "run it as that user"
	if perm&groupReadWrite != 0 {
		advice += ", or with the directory's group and umask 007"
	}
	return fmt.Errorf("%s belongs to user %s, who could not use the files that this command creates: %s; "+
		"if no service runs as that user, first create a directory of your own for them",
		dir, owner, advice)
}

// mayWrite reports whether the user uid may create files with perm in dir, whoever can use them.
func mayWrite(uid int, dir access, perm fs.FileMode) bool {
	if dir.uid == uid || dir.uid == rootID {
		return true
	}
	// Only root can write without the owner's consent. Another user was let in: to keep private files there, as a
	// node does on a volume, or because the directory is for everybody.
	return uid != rootID && (perm&groupReadWrite == 0 || dir.mode&otherWrite != 0)
}

// ownerCanUse reports whether the owner of dir can read and write file. It presumes that the owner is in dir's group.
func ownerCanUse(dir, file access) bool {
	return file.uid == dir.uid || (file.gid == dir.gid && file.mode&groupReadWrite == groupReadWrite)
}

// probe returns the access that a new file in dir gets.
func probe(dir string, perm fs.FileMode) (access, error) {
	file, err := os.OpenFile(filepath.Join(dir, ".leasenode-"+rand.Text()), os.O_WRONLY|os.O_CREATE|os.O_EXCL, perm)
	if err != nil {
		return access{}, err
	}
	defer func() {
		_ = file.Close() // it is empty
		_ = os.Remove(file.Name())
	}()
	info, err := file.Stat()
	if err != nil {
		return access{}, err
	}
	return accessOf(info), nil
}
