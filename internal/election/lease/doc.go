// Package lease maintains an agent's lease in the store and proves in each round that the leader key attached to it is
// still the one that this agent wrote. It is pure: it takes the time and the store's responses, and returns requests
// and deadlines. The agent and the simulator execute the requests and provide any locking.
//
// A StateMachine is in one of these states:
//
//	state     | holds                              | action in each round               | ends with
//	----------|------------------------------------|------------------------------------|----------------------------
//	no lease  | nothing                            | request a lease                    | Granted
//	lease     | the member key                     | keep the lease alive               | Won; Expired
//	foreign   | a leader key that this agent has   | keep the lease alive for half its  | Won; Abandon (no lease)
//	          | not won                            | TTL, then let it expire            |
//	claim     | the bootstrap claim                | keep alive, then read the claim    | Won, after the bootstrap;
//	          |                                    |                                    | Drop, if it was never used
//	leads     | the leader key                     | keep alive, read the key, send the | Drop
//	          |                                    | new deadline to the fencer         |
//	releasing | the leader key, which a request in | the same, but the fencer is not    | Drop, if it was released;
//	          | flight may release at any time     | armed for the key                  | Settled, if it was not
//	over      | a leader key that was not proven   | none; the lease expires            | Drop, when the server is
//	          | in time                            |                                    | down
//
// A round extends the leader lease from the time just before its first request was sent. It takes effect only if both
// responses are from the same Raft term, and only after the fencer has acknowledged the new deadline
// (docs/development/proofs.md, hazards 4, 6 and 11).
package lease
