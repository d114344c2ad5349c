// Package proc reads process resource usage and machine details from Linux's /proc.
package proc
