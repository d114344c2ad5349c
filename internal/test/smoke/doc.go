// Package smoke tests the two failovers that users rely on most, with the real binary. Nothing in it can expire,
// so "make test" includes it. The suites that time real clusters are in "make test-full".
package smoke
