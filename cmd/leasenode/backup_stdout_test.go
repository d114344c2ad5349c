package main

import (
	"os"
	"path/filepath"
	"testing"
)

func TestBackupRecognizesALinkToStdout(t *testing.T) {
	dir := t.TempDir()
	stdout, err := os.Create(filepath.Join(dir, "out"))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = stdout.Close() }()
	if err := os.Symlink("out", filepath.Join(dir, "link")); err != nil {
		t.Fatal(err)
	}
	a := &app{process: process{stdout: stdout}}
	for name, want := range map[string]bool{"link": true, "absent": false, ".": false} {
		check(t, "isStdout of "+name, a.isStdout(filepath.Join(dir, name)), want)
	}
}
