package mutants

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// Mutant is the product with one rule left out.
type Mutant struct {
	Name string
	// Rule is what is left out or turned round, in half a sentence.
	Rule  string
	Edits []Edit
	// Package has the test, as a path from the root of the module; empty for [Simulation].
	Package string
	// Test is the test that has to fail: in package sim one scenario, or [Seeds].
	Test string
	// Check, if set, is the check that a seed has to fail. Other failures do not count.
	Check string
}

// Simulation is the package whose tests catch most mutants.
const Simulation = "./jepsen-like/internal/sim"

// Seeds is the Test of a mutant that has to be caught by a schedule of some seed.
const Seeds = "TestSeeds"

// Edit replaces one text in a file, which has it exactly once.
type Edit struct {
	// File is its path from the root of the module.
	File     string
	Old, New string
}

// Overlay writes the changed files of m into dir, and a file for the go command's
// -overlay that puts them in place of those under root; it returns the latter's path.
func (m Mutant) Overlay(root, dir string) (string, error) {
	changed, err := m.apply(root)
	if err != nil {
		return "", err
	}
	return writeOverlay(changed, root, dir)
}

// apply returns the edited text of each file that m changes.
func (m Mutant) apply(root string) (map[string]string, error) {
	changed := map[string]string{}
	for _, e := range m.Edits {
		text, known := changed[e.File]
		if !known {
			raw, err := os.ReadFile(filepath.Join(root, e.File))
			if err != nil {
				return nil, err
			}
			text = string(raw)
		}
		if n := strings.Count(text, e.Old); n != 1 {
			return nil, fmt.Errorf("mutant %s is out of date: its text is %d times in %s, and has to be there once:\n%s", m.Name, n, e.File, e.Old)
		}
		changed[e.File] = strings.Replace(text, e.Old, e.New, 1)
	}
	return changed, nil
}

func writeOverlay(changed map[string]string, root, dir string) (string, error) {
	replace := map[string]string{}
	for file, text := range changed {
		path := filepath.Join(dir, strings.ReplaceAll(file, "/", "_"))
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			return "", err
		}
		replace[filepath.Join(root, file)] = path
	}
	text, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return "", err
	}
	overlay := filepath.Join(dir, "overlay.json")
	return overlay, os.WriteFile(overlay, text, 0o644)
}
