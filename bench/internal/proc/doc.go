// Package proc reads process resource usage and machine details from Linux's /proc, and limits the CPU time of
// processes.
package proc
