package main

import (
	"archive/zip"
	"bytes"
	"fmt"
	"go/token"
	"go/types"
	"io/fs"
	"os"
	"strings"

	"golang.org/x/tools/go/gcexportdata"
)

// A baseline records the released API. It is a zip archive of export data, the compiler's description of what a
// package exports. Each entry is named by an import path and this suffix.
const suffix = ".export"

func writeBaseline(path string, pkgs []*types.Package) error {
	var buf bytes.Buffer
	archive := zip.NewWriter(&buf)
	for _, pkg := range pkgs {
		w, err := archive.Create(pkg.Path() + suffix)
		if err != nil {
			return err
		}
		// The empty file set omits local paths and line numbers.
		if err := gcexportdata.Write(w, token.NewFileSet(), pkg); err != nil {
			return fmt.Errorf("export %s: %w", pkg.Path(), err)
		}
	}

	if err := archive.Close(); err != nil {
		return err
	}
	return os.WriteFile(path, buf.Bytes(), 0o644)
}

func readBaseline(path string) ([]*types.Package, error) {
	archive, err := zip.OpenReader(path)
	if err != nil {
		return nil, err
	}
	defer archive.Close()

	var pkgs []*types.Package
	for _, file := range archive.File {
		data, err := fs.ReadFile(archive, file.Name)
		if err != nil {
			return nil, err
		}

		importPath := strings.TrimSuffix(file.Name, suffix)
		pkg, err := gcexportdata.Read(
			bytes.NewReader(data),
			token.NewFileSet(),
			map[string]*types.Package{},
			importPath,
		)
		if err != nil {
			return nil, fmt.Errorf("read baseline of %s: %w", importPath, err)
		}
		pkgs = append(pkgs, pkg)
	}
	return pkgs, nil
}
