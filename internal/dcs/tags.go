package dcs

import (
	"github.com/pgha/pgha/internal/base/pgoptions"
	"github.com/pgha/pgha/internal/election"
)

// DecodeTags interprets tags as Patroni does (rows C-129 to C-137). raw comes from a YAML file or from a member key.
func DecodeTags(raw map[string]any) election.Tags {
	t := election.Tags{
		NoLoadBalance: pgoptions.Truthy(raw["noloadbalance"]),
		NoStream:      boolWord(raw["nostream"]),
		CloneFrom:     pgoptions.Truthy(raw["clonefrom"]),
		ReplicateFrom: scalarText(raw["replicatefrom"]),
		Zone:          scalarText(raw["zone"]),
		Node:          scalarText(raw["k8s_node"]),
	}
	t.NoFailover, t.FailoverPriority = flagAndPriority(raw, "nofailover", "failover_priority")
	t.NoSync, t.SyncPriority = flagAndPriority(raw, "nosync", "sync_priority")
	return t
}

// flagAndPriority interprets a flag and its priority tag. The flag takes precedence; a priority of zero or less implies
// the flag only if the flag is absent (rows C-130 to C-133).
func flagAndPriority(raw map[string]any, flag, priority string) (refuses bool, value int) {
	value = 1
	if n, ok := wholeNumber(raw[priority]); ok {
		value = max(n, 0)
	}
	set, present := raw[flag]
	if present && set != nil {
		refuses = pgoptions.Truthy(set)
	} else {
		refuses = value <= 0
	}
	if refuses {
		value = 0
	}
	return refuses, value
}
