// Package parentpipe lets a process detect that its parent has exited, for any reason.
//
// The parent holds the write end of a pipe and never writes to it. When it exits, the kernel closes
// that end and the child reads EOF.
package parentpipe
