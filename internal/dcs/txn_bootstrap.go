package dcs

import (
	"github.com/pgha/pgha/internal/election"
)

// BootstrapClaim claims the bootstrap of a new cluster (row D-46). It records the member twice, with and without its
// lease, so that a member that dies during bootstrap does not block the cluster permanently.
//
// The revision of the transaction identifies the claim, and BootstrapFinish and BootstrapCancel require it.
func BootstrapClaim(self, incarnation string, lease election.LeaseID) Txn {
	return Txn{
		If:   []Cmp{absent(KeyInitialize), absent(KeyLeader)},
		Then: claimOps(self, incarnation, lease),
	}
}

// BootstrapReclaim takes over the bootstrap from a pgha member that died. It requires that the initialize key is
// unchanged, that the claim was written with it, and that the member's lease has ended. It never takes over from
// Patroni, which writes no claim.
func BootstrapReclaim(self, incarnation string, lease election.LeaseID, seen election.Initialize) Txn {
	return Txn{
		If: []Cmp{
			at(KeyInitialize, seen.ModRevision),
			at(KeyClaim, seen.ModRevision),
			absent(KeyBootstrap),
			absent(KeyLeader),
		},
		Then: claimOps(self, incarnation, lease),
	}
}

func claimOps(self, incarnation string, lease election.LeaseID) []Op {
	who := EncodeBootstrap(self, incarnation)
	return []Op{
		put(KeyInitialize, nil),
		putUnder(KeyBootstrap, who, lease),
		put(KeyClaim, who),
	}
}

// FinishSpec holds the values that the end of a bootstrap writes.
type FinishSpec struct {
	Self  string
	Lease election.LeaseID
	// Claim is the revision of the BootstrapClaim or BootstrapReclaim transaction.
	Claim    int64
	SystemID string
	// Config is the dynamic configuration as the user wrote it. It is written only if the store has no valid one.
	Config []byte
	// ConfigRevision is the mod revision of the config key, or zero if it is absent. It differs from Seen.ConfigRev
	// only if the stored configuration is invalid (row D-50).
	ConfigRevision int64
	// Seen provides the revisions of the valid configuration and of the leader epoch.
	Seen        election.Cluster
	LeaderEpoch election.LeaderEpoch
	// Waiver, if set, lets a strict cluster commit until its first standby is cloned.
	Waiver election.Waiver
}

// BootstrapFinish publishes the new cluster and acquires its leader key in one transaction (rows D-20 and D-47; unlike
// Patroni, it overwrites nothing). It fails if another member has reclaimed the bootstrap or a leader key exists.
func BootstrapFinish(f FinishSpec) Txn {
	t := Txn{
		If: []Cmp{
			at(KeyInitialize, f.Claim),
			absent(KeyLeader),
			at(KeyEpoch, f.Seen.LeaderEpoch.ModRevision),
			at(KeyConfig, f.ConfigRevision),
		},
		Then: []Op{
			put(KeyInitialize, []byte(f.SystemID)),
			putUnder(KeyLeader, []byte(f.Self), f.Lease),
			put(KeyEpoch, EncodeLeaderEpoch(f.LeaderEpoch)),
			put(KeyHistory, EncodeHistory(nil)),
			del(KeyBootstrap),
			del(KeyClaim),
		},
	}
	if f.Seen.ConfigRev == 0 {
		t.Then = append(t.Then, put(KeyConfig, f.Config))
	}
	if f.Waiver != "" {
		t.Then = append(t.Then, put(KeySync, EncodeSync(election.SyncState{Leader: f.Self, Waiver: f.Waiver})))
	}
	return t
}

// BootstrapCancel allows a new attempt after a failed bootstrap (row D-48), unless another member has already reclaimed
// it.
func BootstrapCancel(claim int64) Txn {
	return Txn{
		If:   []Cmp{at(KeyInitialize, claim)},
		Then: []Op{del(KeyInitialize), del(KeyBootstrap), del(KeyClaim)},
	}
}

// WriteInitialize lets the leader repair a missing or invalid initialize key (row D-49).
func WriteInitialize(leaderRevision int64, seen election.Initialize, systemID string) Txn {
	return Txn{
		If:   []Cmp{at(KeyLeader, leaderRevision), at(KeyInitialize, seen.ModRevision)},
		Then: []Op{put(KeyInitialize, []byte(systemID))},
	}
}

// AdoptStandby is like AdoptInitialize for a standby cluster. It writes the configuration in the same transaction if
// there is none, so that no member mistakes the cluster for an independent one and promotes its server.
func AdoptStandby(seen election.Initialize, systemID string, config []byte, configRevision int64) Txn {
	t := AdoptInitialize(seen, systemID)
	t.If = append(t.If, at(KeyConfig, configRevision))
	if configRevision == 0 {
		t.Then = append(t.Then, put(KeyConfig, config))
	}
	return t
}

// AdoptInitialize publishes the system identifier of an existing data directory in a cluster that has no valid
// identifier and no leader (row D-49).
func AdoptInitialize(seen election.Initialize, systemID string) Txn {
	return Txn{
		If:   []Cmp{absent(KeyLeader), at(KeyInitialize, seen.ModRevision)},
		Then: []Op{put(KeyInitialize, []byte(systemID))},
	}
}

// PrepareAdoption writes the configuration of a cluster that self is about to initialize from an existing server. With
// a waiver, that server keeps committing until its first standby is cloned. It fails once the cluster exists.
func PrepareAdoption(self string, config []byte, waiver election.Waiver) Txn {
	t := Txn{If: []Cmp{absent(KeyInitialize), absent(KeyLeader), absent(KeyEpoch)}, Then: []Op{put(KeyConfig, config)}}
	if waiver != "" {
		t.Then = append(t.Then, put(KeySync, EncodeSync(election.SyncState{Leader: self, Waiver: waiver})))
	}
	return t
}
