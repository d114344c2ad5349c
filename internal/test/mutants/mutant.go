package mutants

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// Mutant is a source patch that breaks one rule.
type Mutant struct {
	Name string
	// Rule describes the rule that the mutant breaks.
	Rule  string
	Edits []Edit
	// Package is the test's package, relative to the module root. Empty means [Simulation].
	Package string
	// Test is the test that must fail, such as a simulation scenario or [Seeds].
	Test string
	// Check, if set, names the one of the simulation's checkers that must report the failure. Other failures do
	// not count.
	Check string
}

// Simulation is the package whose tests catch most mutants.
const Simulation = "./jepsen-like/internal/sim"

// Seeds is the Test of a mutant that a random simulation must catch.
const Seeds = "TestSeeds"

// Edit replaces text that occurs exactly once in a file.
type Edit struct {
	// File is its path from the root of the module.
	File     string
	Old, New string
}

// Overlay writes m's edited files to dir, and returns the path of an -overlay file that substitutes
// them for those under root.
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
			return nil, fmt.Errorf("mutant %s is out of date: pattern occurs %d times in %s, want once:\n%s",
				m.Name, n, e.File, e.Old)
		}
		changed[e.File] = strings.Replace(text, e.Old, e.New, 1)
	}
	return changed, nil
}

// writeOverlay writes the changed files to dir, with the JSON file that tells the go command to compile them in
// place of the originals under root. It returns the path of that file.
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
