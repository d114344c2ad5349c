// Package clients contains only tests: those of the TypeScript and Python packages, and the
// scenarios that all holders share. A test is skipped if its tools are not installed.
package clients
