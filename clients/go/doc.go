// Package waybill sends and runs long jobs through a Waybill server.
//
// [NewQueue] names a job queue, and [Define] adds a typed [Function] to it. [Function.Send] stores
// a job and returns its [Run]. [Work] runs the jobs, at least once each. The manual's page
// docs/go.md has examples.
package waybill
