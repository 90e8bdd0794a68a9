// Package etcd implements dcs.Store with etcd's v3 protocol. It is the only package that acts as an etcd client.
//
// It uses one go.etcd.io/etcd/client/v3 client per endpoint for the connection, and sends requests with the gRPC stubs
// instead of the client's convenience methods. Those methods hide what a lease holder needs: which endpoint responded
// and when, whether a write was sent at all, one response per keep-alive, and an error when a watch breaks. (The
// client's keep-alive retries without a pause on a refused connection, its watch reconnects without notice, and a
// request sticks to a half-open connection.)
//
// # Endpoint selection
//
// Endpoints are ordered, with the most responsive first; idle ones have no connection. Reads, keep-alives and grants
// are hedged: if there is no response after a short delay, the next endpoint is tried as well, and the first good
// response wins. The slow endpoint moves to the end of the order. An endpoint that accepts requests but never responds
// therefore costs one hedge delay, once.
//
// A write is sent to a second endpoint in only two cases. Either the first certainly did not apply it, because it was
// not sent or etcd rejected it before proposing it. Or it can be applied at most once however often it is sent
// (dcs.Once), because it compares the revision of a key that it writes. In that case "done" from any attempt is
// definite, but "a condition did not hold" may be the effect of another attempt, so it counts only when all other
// attempts are known to have had no effect. A transaction that only requires a key to be absent is never sent twice:
// the key can become absent again, and an attempt delayed in a frozen server would then create it a second time.
//
// # Response validation
//
// Every response carries etcd's cluster ID and raft term. A response with an older term than one already seen comes
// from a stale server, and is treated as a failed request (row D-11). So is a response from another etcd cluster, such
// as that of a host that returns after a recovery. A write is sent only on a connection whose cluster ID is known.
//
// LeaseGone performs a linearizable read on one endpoint and then lists the leases that the same endpoint has applied.
// The usual request, LeaseTimeToLive, is served by any server that considers itself the leader, possibly from stale
// state, and could report a new lease as ended.
package etcd
