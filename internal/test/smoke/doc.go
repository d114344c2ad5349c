// Package smoke tests the two failovers that users rely on most, with the real binary. "make test" includes it, and
// leaves the larger suites with real clusters to "make test PACKAGES=./...".
package smoke
