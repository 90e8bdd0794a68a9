// Package client is a client for the HTTP API of pgha and Patroni agents. Agents use it to query their peers, and
// pghactl uses it to request operations. Except for heartbeats, it does not reuse connections, because a connection
// from before a network failure would stall the first request after it.
package client
