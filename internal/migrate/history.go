package migrate

import (
	"bytes"
	"cmp"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/dcs"
)

// The keys in which format 1 kept the records that history.Key has now. Their fields have kept their names.
const (
	keyAudit         = "pgha/audit"
	keyInterruptions = "pgha/interruptions"
	keyRoleChanges   = "pgha/role_changes"
	keyUnprotected   = "pgha/unprotected"
	prefixLoss       = "pgha/lost/"
)

// IsOldHistory reports whether a key holds a part of the history in format 1.
func IsOldHistory(key string) bool {
	return strings.HasPrefix(key, prefixLoss) ||
		slices.Contains([]string{keyAudit, keyInterruptions, keyRoleChanges, keyUnprotected}, key)
}

// History returns the transaction that adds the records of format 1 to the log of events, or false if nothing is to do.
// With move, it also deletes the old keys. Only the leader may do that, because an old leader still reads them.
func History(s dcs.Snapshot, move bool, now time.Time) (txn dcs.Txn, needed bool) {
	log, _ := history.Key.In(s)
	log.Trim()
	before := encode(log)
	old := oldRecords{systemID: dcs.Decode(s).Initialize.SystemID}
	for _, kv := range s.KVs {
		if !IsOldHistory(kv.Key) || !old.read(kv) {
			continue
		}
		txn.If = append(txn.If, dcs.Cmp{Key: kv.Key, Kind: dcs.CmpModRevision, Revision: kv.ModRevision})
		if move {
			txn.Then = append(txn.Then, dcs.Op{Key: kv.Key, Delete: true})
		}
	}
	if len(txn.If) == 0 {
		return dcs.Txn{}, false
	}
	old.addTo(&log, now)
	log.Trim()
	current, _ := s.Get(string(history.Key))
	txn.If = append(txn.If, dcs.Cmp{Key: string(history.Key), Kind: dcs.CmpModRevision, Revision: current.ModRevision})
	if after := encode(log); !bytes.Equal(before, after) {
		txn.Then = append(txn.Then, dcs.Op{Key: string(history.Key), Value: after})
	}
	return txn, len(txn.Then) > 0
}

// oldRecords holds the content of the keys of format 1.
type oldRecords struct {
	history.Log
	// systemID is the cluster's. Format 1 has attributed all records to it.
	systemID string
}

// read adds the records of a key. It returns false for an invalid value, which is left for the operator to look at.
func (o *oldRecords) read(kv dcs.KV) bool {
	switch kv.Key {
	case keyAudit:
		return appendDecoded(&o.Changes, kv.Value)
	case keyInterruptions:
		return appendDecoded(&o.Interruptions, kv.Value)
	case keyRoleChanges:
		return appendDecoded(&o.RoleChanges, kv.Value)
	case keyUnprotected:
		return appendDecoded(&o.Unprotected, kv.Value)
	}
	return appendDecoded(&o.Losses, slices.Concat([]byte("["), kv.Value, []byte("]")))
}

func appendDecoded[T any](list *[]T, value []byte) bool {
	var records []T
	if json.Unmarshal(value, &records) != nil {
		return false
	}
	*list = append(*list, records...)
	return true
}

func (o *oldRecords) addTo(log *history.Log, now time.Time) {
	for _, r := range o.RoleChanges {
		r.SystemID = o.systemID
		insert(&log.RoleChanges, r, func(r history.RoleChange) time.Time { return r.Time })
	}
	for _, i := range o.Interruptions {
		insert(&log.Interruptions, i, func(i history.Interruption) time.Time { return i.Time })
	}
	for _, u := range o.Unprotected {
		u.SystemID = o.systemID
		present := insert(&log.Unprotected, u, func(u history.Unprotected) time.Time { return u.Start })
		if present.EndedBy == "" { // the old leader may have ended it since it was copied
			present.End, present.EndedBy = u.End, u.EndedBy
		}
	}
	log.Unprotected = endEarlierPeriods(log.Unprotected)
	for _, l := range o.Losses {
		l.SystemID = o.systemID
		addLoss(log, l, now)
	}
	for _, e := range o.Changes {
		if !slices.ContainsFunc(log.Changes, func(other history.AuditRecord) bool { return sameChange(e.ID, other.ID) }) {
			e.Action = currentAction(e.Action)
			i := firstAfter(log.Changes, e.Time, func(e history.AuditRecord) time.Time { return e.Time })
			log.Changes = slices.Insert(log.Changes, i, e)
		}
	}
}

// insert adds a record in the order of time, unless list has one of the same time. It returns the one in the list.
func insert[T any](list *[]T, record T, timeOf func(T) time.Time) *T {
	i := slices.IndexFunc(*list, func(other T) bool { return timeOf(other).Equal(timeOf(record)) })
	if i < 0 {
		i = firstAfter(*list, timeOf(record), timeOf)
		*list = slices.Insert(*list, i, record)
	}
	return &(*list)[i]
}

// firstAfter returns the index of the first record that is later than t, or the length of list.
func firstAfter[T any](list []T, t time.Time, timeOf func(T) time.Time) int {
	if i := slices.IndexFunc(list, func(record T) bool { return timeOf(record).After(t) }); i >= 0 {
		return i
	}
	return len(list)
}

// endEarlierPeriods leaves only the last period open. A leader that has begun a period has ended the previous one only
// if that was in its own format.
func endEarlierPeriods(list []history.Unprotected) []history.Unprotected {
	for i := 0; i+1 < len(list); i++ {
		switch this, next := &list[i], list[i+1]; {
		case this.EndedBy != "":
		case this.Member != next.Member:
			this.End, this.EndedBy = next.Start, history.EndedByLeader
		case this.Timeline != next.Timeline:
			this.End, this.EndedBy = next.Start, history.EndedByRecovery
		default: // the upgrade of the leader's agent has split one period
			this.End, this.EndedBy = next.End, next.EndedBy
			list = slices.Delete(list, i+1, i+2)
			i--
		}
	}
	return list
}

// addLoss adds a loss, for which format 1 has no time. It gets that of the role change that has caused it, or else now.
func addLoss(log *history.Log, l history.Loss, now time.Time) {
	l.Time = now.UTC().Truncate(time.Millisecond)
	for _, r := range log.RoleChanges {
		if r.Ended(l.SystemID, l.Timeline) {
			l.Time = r.Time
		}
	}
	i := slices.IndexFunc(log.Losses, func(other history.Loss) bool {
		return other.Member == l.Member && other.Timeline == l.Timeline && other.SystemID == l.SystemID
	})
	switch {
	case i < 0:
		i = firstAfter(log.Losses, l.Time, func(l history.Loss) time.Time { return l.Time })
		log.Losses = slices.Insert(log.Losses, i, l)
	case l.Bytes > log.Losses[i].Bytes:
		log.Losses[i] = l
	}
}

// sameChange compares the IDs of audit records. Members of both formats record each change of the configuration, as
// "config-REVISION-CHECKSUM", and their checksums differ if they hide different secrets.
func sameChange(a, b string) bool {
	if strings.HasPrefix(a, "config-") {
		return strings.HasPrefix(b, a[:strings.LastIndex(a, "-")+1])
	}
	return a == b
}

// currentAction returns an action that begins with a regular verb. Format 1 has the method and path of a request.
func currentAction(action string) string {
	if method, _, _ := strings.Cut(action, " "); method == strings.ToUpper(method) {
		return "request " + action
	}
	return cmp.Or(map[string]string{
		"write to the store":        "change keys in the consensus store",
		"begin to rotate the token": "start to rotate the token",
	}[action], action)
}
