// Package syscalltest makes single system calls of a test fail, on Linux. Only tests may import it.
//
// A fault behind one of our interfaces cannot show that the code below it drops an error, or retries a sync. After a
// failed sync, Linux reports success for the next one without writing anything, so each fault here occurs only once.
package syscalltest
