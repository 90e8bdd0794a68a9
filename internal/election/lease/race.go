package lease

// Race makes failsafe promises and leader races mutually exclusive. A member that has promised must not win a race that
// it started earlier, and a member with an unfinished race must not promise (docs/development/proofs.md, hazard 15).
type Race struct {
	// running is true while a transaction to acquire the leader key is in flight.
	running bool
	// unknown is true if the outcome of such a transaction is unknown; over is the epoch revision that it compared. The
	// transaction can no longer succeed once that revision has changed.
	unknown bool
	over    int64
}

// Begin starts a race against the epoch at revision over, or returns the reason for refusing. A promise forbids a race
// based on lease expiry. It does not forbid a quorum failover (votes), which does not depend on the old leader's lease.
func (r *Race) Begin(over int64, votes, promised bool) (why string) {
	switch {
	case !votes && promised:
		return "this member gave the primary a failsafe promise not to acquire the leader key"
	case r.running:
		return "another attempt to acquire the leader key is in progress"
	}
	r.running = true
	r.unknown = r.unknown && r.over == over // a transaction that compared an older epoch cannot succeed
	r.over = over
	return ""
}

// End finishes a race. open is true if the transaction may have been applied or may still be.
func (r *Race) End(open bool) { r.running, r.unknown = false, r.unknown || open }

// Moved records the epoch revision observed in the store.
func (r *Race) Moved(epoch int64) { r.unknown = r.unknown && epoch == r.over }

// Open reports whether a race is in flight or has an unknown outcome.
func (r *Race) Open() bool { return r.running || r.unknown }
