// Package testserver lets waybilltest redirect all clients without a public name for that.
package testserver

import "sync/atomic"

// Endpoint has the address of the test server while one runs.
var Endpoint atomic.Pointer[string]
