// Package retry holds the retry logic shared by the packages under holder: the one limit on a client's recovery
// traffic ([Budget]), the error of an abandoned call ([GiveUp]), and outage logging ([Availability]).
//
// It imports no networking code, so that package holder links none.
package retry
