// Package spec tests that the code behaves like the Promela model in this directory. See README.md.
package spec
