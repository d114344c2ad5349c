package importrules_test

import (
	"encoding/json"
	"os/exec"
	"testing"
)

// TestGoInstallAcceptsTheModule holds that "go install" builds the program from a version of
// this module: it refuses a module that replaces or excludes others.
func TestGoInstallAcceptsTheModule(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), "go", "mod", "edit", "-json")
	cmd.Dir = root
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("go mod edit: %v", err)
	}
	var mod struct{ Replace, Exclude []any }
	if err := json.Unmarshal(out, &mod); err != nil {
		t.Fatal(err)
	}
	if len(mod.Replace)+len(mod.Exclude) > 0 {
		t.Errorf("go.mod replaces %v and excludes %v: go install refuses it then", mod.Replace, mod.Exclude)
	}
}
