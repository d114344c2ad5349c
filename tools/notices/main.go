// Command notices prints the licenses and notices of everything that Go commands link on Linux or
// macOS. It fails if it does not recognize a module's license.
//
//	notices DIRECTORY...
package main

import (
	_ "embed"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/google/licensecheck"
)

// goLicense is that of the standard library. Several distributions remove it from GOROOT.
//
//go:embed go-license.txt
var goLicense string

func main() {
	if len(os.Args) < 2 {
		fmt.Fprintln(os.Stderr, "usage: notices DIRECTORY...")
		os.Exit(2)
	}
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "notices:", err)
		os.Exit(1)
	}
}

func run(commandDirs []string) error {
	var modules []string
	for _, dir := range commandDirs {
		linked, err := linkedModules(dir)
		if err != nil {
			return err
		}
		modules = append(modules, linked...)
	}

	slices.Sort(modules)
	var out strings.Builder
	out.WriteString("leasenode includes the following third-party software.\n\n")
	rule := strings.Repeat("=", 80)
	add := func(name, license string) {
		fmt.Fprintf(&out, "%s\n%s\nSource: https://pkg.go.dev/%[2]s\n%[1]s\n\n%[3]s", rule, name, license)
	}
	for _, module := range slices.Compact(modules) {
		name, dir, _ := strings.Cut(strings.TrimSpace(module), "\t")
		text, err := licenseText(dir)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		add(name, string(text))
	}
	add("std", goLicense)
	_, err := fmt.Print(out.String())
	return err
}

// linkedModules returns one line per linked package: its module's name, a tab and its directory.
func linkedModules(commandDir string) ([]string, error) {
	// Packages of the standard library and of leasenode itself print nothing.
	const format = "{{with .Module}}{{if not .Main}}{{.Path}}@{{.Version}}\t{{.Dir}}{{end}}{{end}}"
	var modules []string
	for _, goos := range []string{"linux", "darwin"} {
		cmd := exec.Command("go", "list", "-C", commandDir, "-deps", "-f", format)
		cmd.Env = append(os.Environ(), "GOOS="+goos, "CGO_ENABLED=0")
		cmd.Stderr = os.Stderr
		out, err := cmd.Output()
		if err != nil {
			return nil, fmt.Errorf("go list: %w", err)
		}
		modules = slices.AppendSeq(modules, strings.Lines(string(out)))
	}
	return modules, nil
}

// licenseText concatenates the license and notice files in dir.
func licenseText(dir string) ([]byte, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}

	legal := regexp.MustCompile(`(?i)^(licen[cs]e|copying|notice|copyright)([.-].*)?$`)
	var all []byte
	for _, entry := range entries {
		if !entry.Type().IsRegular() || !legal.MatchString(entry.Name()) {
			continue
		}
		text, err := os.ReadFile(filepath.Join(dir, entry.Name()))
		if err != nil {
			return nil, err
		}
		all = append(all, text...)
		all = append(all, '\n')
	}

	if len(licensecheck.Scan(all).Match) == 0 {
		return nil, fmt.Errorf("no known license in %s", dir)
	}
	return all, nil
}
