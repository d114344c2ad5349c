package main

import (
	"os"
	"path/filepath"
	"testing"
)

func TestUnknownLicenseIsRejected(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "LICENSE"), []byte("All rights reserved."), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := licenseText(dir); err == nil {
		t.Error("an unknown license was accepted")
	}
	if _, err := licenseText("../.."); err != nil {
		t.Errorf("our own license was rejected: %v", err)
	}
}
