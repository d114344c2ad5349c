// Package retry holds the retry logic shared by the packages under holder: [Backoff], pacing under
// overload ([Pacer]), the error of an abandoned call ([GiveUp]), and outage logging
// ([Availability]).
//
// It imports no networking code, so that package holder links none.
package retry
