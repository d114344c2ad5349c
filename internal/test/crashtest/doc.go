// Package crashtest contains multi-process tests of crashes, pauses, wiped and copied data
// directories, request floods and certificate rotation.
package crashtest
