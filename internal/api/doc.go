// Package api defines what an agent's HTTP API exchanges: paths, headers, access levels, requests, responses, and the
// State from which the responses are computed. It has no server and no client, so that both can import it. The server
// is package restapi, and the client is package client.
//
// Patroni and other versions of pgha read these formats. Fields may be added, but not removed or renamed.
package api
