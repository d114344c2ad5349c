// Package proc reads what processes cost, and describes the machine. It is for Linux: it reads
// /proc.
package proc
