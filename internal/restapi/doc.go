// Package restapi serves an agent's HTTP API: the health checks for load balancers, the endpoints that Patroni's tools
// and members use (the R rows of test/repo/testdata/patroni-compatibility.md), the metrics, and the pgha-specific
// endpoints under /pgha/.
//
// The package makes no decisions and changes no state itself. Health checks use the last State that the agent published
// and two cheap reads, Now and LeaderUntil. They never run SQL or call the consensus store. Every other endpoint
// decodes the request, makes one call on Node and encodes the result.
//
// # Differences from Patroni
//
//   - The server uses HTTP/1.1 with keep-alive, whereas Patroni closes every connection. HTTP/1.0 clients, such
//     as HAProxy's default check, get an HTTP/1.0 response and are disconnected.
//   - Responses to HEAD and OPTIONS have a Date header. Patroni sends only the status line.
//   - In addition to R-013, /primary requires that PostgreSQL was not last observed down or in recovery. A new leader
//     returns 200 when its server accepts writes, not when it acquires the leader key.
//   - If the server has not been observed for twice the ttl, the state is "unknown" and checks that need a running
//     server return 503. A hung agent must not report its standby as healthy.
//   - Health checks, /metrics and /readiness run no SQL. GET /patroni triggers a new observation if the last
//     one is older than 50 ms.
//   - GET /cluster returns 503 if the store cannot be read. Patroni drops the connection.
//   - /metrics is sorted by name, and the values of patroni_postgres_state are listed in its HELP line instead of a
//     separate comment.
//   - A cross-site change request from a browser is rejected with 403, and a body over 1 MiB with 413. POST
//     /reinitialize also accepts the documented spelling from-leader.
//   - Failed logins are limited per address (429), and old connections are closed to make room for new ones.
//   - POST /sigterm, /citus and /mpp are not supported (501).
package restapi
