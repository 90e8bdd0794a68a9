package dcs

import (
	"slices"
	"strings"
)

// PrefixOperation holds one key per operation of a feature (package feature), named by its ID. The keys are attached
// to no lease, and no decision depends on them.
const PrefixOperation = "pgha/operations/"

// OnlyOperationsChanged reports whether u differs from the previous update of the same watch in nothing but the records
// of operations. The agent skips such an update, so that progress reports do not wake its decision loop.
func (u Update) OnlyOperationsChanged(previous Update) bool {
	before, after := previous.Snapshot, u.Snapshot
	failed := u.Err != nil || previous.Err != nil
	if failed {
		return false
	}
	sameStore := before.ClusterID == after.ClusterID && before.Era == after.Era
	if !sameStore || before.Revision >= after.Revision {
		return false
	}
	_, vanished := splitOperations(u.Vanished)
	operationsBefore, othersBefore := splitOperations(before.KVs)
	operationsAfter, othersAfter := splitOperations(after.KVs)
	same := func(a, b KV) bool {
		return a.Key == b.Key && a.ModRevision == b.ModRevision && string(a.Value) == string(b.Value)
	}
	return len(vanished) == 0 && slices.EqualFunc(othersBefore, othersAfter, same) &&
		!slices.EqualFunc(operationsBefore, operationsAfter, same)
}

func splitOperations(kvs []KV) (operations, others []KV) {
	for _, kv := range kvs {
		if strings.HasPrefix(kv.Key, PrefixOperation) {
			operations = append(operations, kv)
		} else {
			others = append(others, kv)
		}
	}
	return operations, others
}
