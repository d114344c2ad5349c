// Package parentpipe ends a process when its parent has ended, however that happened.
//
// The parent keeps one end of a pipe and never writes to it. The system closes that end
// with the parent, and the child reads the end of the pipe.
package parentpipe
