package faultystore

import "os"

// Mount is a symbolic link to a shared directory, which stands for a mount without needing root.
// Its faults do not affect open files, or a program that has resolved the link.
type Mount struct {
	// Path is the link. The mount also uses that name with several suffixes.
	Path   string
	Shared string
}

// Attach makes Path lead to the shared directory.
func (m Mount) Attach() error { return m.pointTo(m.Shared) }

// Break makes every operation under Path fail, with an error other than "does not exist". It does so by
// pointing the link at itself.
func (m Mount) Break() error { return m.pointTo(m.Path) }

// Detach leaves a local directory at Path, as unmounting does. Other replicas never see its files.
func (m Mount) Detach() error {
	local := m.Path + ".unmounted"
	if err := os.MkdirAll(local, 0o755); err != nil {
		return err
	}
	return m.pointTo(local)
}

// pointTo replaces the link atomically.
func (m Mount) pointTo(target string) error {
	next := m.Path + ".next"
	if err := os.Symlink(target, next); err != nil {
		return err
	}
	return os.Rename(next, m.Path)
}
