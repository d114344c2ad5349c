// Package statestoretest provides test doubles and a conformance suite for
// [statestore.ObjectStore].
//
// To test an application, use [Memory] as its object store, and wrap it in [Faulty] to inject
// failures.
//
// To test an object store, call [Run]. It finds bugs that lose state only under rare conditions,
// such as a put that overwrites an object or a listing that stops after one page.
//
// The package imports only package statestore and the standard library.
package statestoretest
