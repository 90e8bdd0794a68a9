package dcs

// Keys relative to the cluster's base path (rows D of test/repo/testdata/patroni-compatibility.md). Patroni ignores the
// keys below pgha/ (row D-01).
const (
	KeyLeader     = "leader"
	KeyInitialize = "initialize"
	KeyConfig     = "config"
	KeyFailover   = "failover"
	KeySync       = "sync"
	KeyStatus     = "status"
	KeyHistory    = "history"
	KeyFailsafe   = "failsafe"
	KeyOptime     = "optime/leader"

	PrefixMembers = "members/"

	// KeyEpoch holds the current leader epoch: its number, holder, parent timeline, next timeline and LSN. It is
	// written in the transaction that acquires the leader key.
	KeyEpoch = "pgha/epoch"
	// KeyRelease records which revision of the leader key was released with its server down. It is written in the
	// transaction that deletes or hands over the leader key.
	KeyRelease = "pgha/release"
	// PrefixOffer holds one key per member that offers its lease for a handover.
	PrefixOffer = "pgha/offer/"
	// PrefixVote holds one key per member that has ever voted. The key has no lease and is emptied instead of deleted.
	// Its revision therefore distinguishes the votes of one member, and a vote in flight cannot be applied after it was
	// withdrawn.
	PrefixVote = "pgha/vote/"
	// KeyBootstrap names the bootstrapping member and is attached to its lease, so that a crash during bootstrap does
	// not block the cluster permanently, as it does in Patroni (row D-46).
	KeyBootstrap = "pgha/bootstrap"
	// KeyClaim names the member that started the bootstrap and has no lease. It is written in the same transaction as
	// the initialize key, so both have the same mod revision. If KeyBootstrap is then missing, that member has died.
	KeyClaim = "pgha/claim"
)

// MemberKey returns the key of a member.
func MemberKey(name string) string { return PrefixMembers + name }

// OfferKey returns the key in which a member offers its lease.
func OfferKey(name string) string { return PrefixOffer + name }

// VoteKey returns the key in which a member publishes the end of its frozen WAL.
func VoteKey(name string) string { return PrefixVote + name }
