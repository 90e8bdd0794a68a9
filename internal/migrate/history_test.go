package migrate

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/dcs"
)

// testStore applies transactions to a snapshot.
type testStore struct{ dcs.Snapshot }

func newStore(values map[string]string) *testStore {
	s := &testStore{}
	s.put(dcs.KeyInitialize, "7700000000")
	for key, value := range values {
		s.put(key, value)
	}
	return s
}

func (s *testStore) delete(key string) {
	s.KVs = slices.DeleteFunc(slices.Clone(s.KVs), func(kv dcs.KV) bool { return kv.Key == key })
}

func (s *testStore) put(key, value string) {
	s.delete(key)
	s.Revision++
	s.KVs = append(s.KVs, dcs.KV{Key: key, Value: []byte(value), ModRevision: s.Revision})
	slices.SortFunc(s.KVs, func(a, b dcs.KV) int { return strings.Compare(a.Key, b.Key) })
}

func (s *testStore) apply(txn dcs.Txn) bool {
	for _, c := range txn.If {
		if kv, _ := s.Get(c.Key); kv.ModRevision != c.Revision {
			return false
		}
	}
	for _, op := range txn.Then {
		if s.delete(op.Key); !op.Delete {
			s.put(op.Key, string(op.Value))
		}
	}
	return true
}

// migrate returns the log after one migration, and checks that a second one has nothing to do.
func (s *testStore) migrate(t *testing.T, move bool) history.Log {
	t.Helper()
	if txn, needed := History(s.Snapshot, move, time.Now()); !needed || !s.apply(txn) {
		t.Fatal("nothing was migrated")
	}
	if txn, needed := History(s.Snapshot, move, time.Now().Add(time.Hour)); needed {
		t.Errorf("a second migration would write %s", txn.Then[0].Value)
	}
	return history.Decode(s.Snapshot)
}

const (
	openPeriod  = `{"member":"a","epoch":1,"timeline":1,"start":"2027-01-02T10:00:00Z"`
	endedPeriod = openPeriod + `,"end":"2027-01-02T10:01:00Z","ended_by":"standby"}`
)

func TestHistory_ConvertsEachKindOfRecord(t *testing.T) {
	s := newStore(map[string]string{
		keyRoleChanges: `[{"epoch":2,"time":"2027-01-02T11:00:00Z","from":"a","to":"b","from_timeline":1,"timeline":2,` +
			`"cause":"leader_lost","rule":"r","phases":{"detect_ms":3000},"lossless":false}]`,
		prefixLoss + "1/a": `{"member":"a","timeline":1,"bytes":512,"transactions":3}`,
		keyInterruptions:   `[{"time":"2027-01-02T12:00:00Z","member":"b","cause":"frozen","min_ms":2000}]`,
		keyUnprotected:     `[` + endedPeriod + `]`,
		keyAudit: `[{"id":"A","time":"2027-01-02T13:00:00Z","account":"ann","action":"POST /restart","outcome":"done"},` +
			`{"id":"B","time":"2027-01-02T13:00:00Z","account":"bob","action":"write to the store"},` +
			`{"id":"config-9-aaaaaa","time":"2027-01-02T14:00:00Z","action":"change the configuration"}]`,
		string(history.Key): `{"changes":[{"id":"config-9-bbbbbb","time":"2027-01-02T14:00:00.5Z","account":"cy",` +
			`"action":"change the configuration"}]}`,
	})
	var got []string
	for _, e := range s.migrate(t, true).Events() {
		got = append(got, e.Time.Format("15:04 ")+e.Summary)
	}
	want := []string{
		"10:00 a acknowledged commits without a standby",
		"11:00 leader lost: a -> b, 3s without writes, data loss: 3 transactions",
		"11:00 a discarded 3 transactions",
		"12:00 writes resumed on b",
		"13:00 ann requested POST /restart",
		"13:00 bob changed keys in the consensus store",
		"14:00 cy changed the configuration",
	}
	if !slices.EqualFunc(got, want, strings.HasPrefix) {
		t.Errorf("got the events\n%s", strings.Join(got, "\n"))
	}
	if len(s.KVs) != 2 {
		t.Errorf("old keys remain: %v", s.KVs)
	}
}

func TestHistory_FollowsAnOldLeader(t *testing.T) {
	s := newStore(map[string]string{keyUnprotected: `[` + openPeriod + `}]`, keyAudit: "damaged"})
	if log := s.migrate(t, false); len(log.Unprotected) != 1 || log.Unprotected[0].SystemID != "7700000000" {
		t.Errorf("got %+v", log.Unprotected)
	}
	overtaken, _ := History(s.Snapshot, true, time.Now())
	if s.put(keyUnprotected, `[`+endedPeriod+`]`); s.apply(overtaken) {
		t.Error("the migration has deleted a record that it had not read")
	}
	if log := s.migrate(t, true); len(log.Unprotected) != 1 || log.Unprotected[0].EndedBy != history.EndedByStandby {
		t.Errorf("got %+v, want the ended period", log.Unprotected)
	}
	if _, kept := s.Get(keyAudit); !kept {
		t.Error("an unreadable key was deleted")
	}
}

func TestHistory_LeavesOnlyTheLastPeriodOpen(t *testing.T) {
	for next, want := range map[string][]history.Ending{
		`"member":"a","timeline":1`: {""},
		`"member":"a","timeline":2`: {history.EndedByRecovery, ""},
		`"member":"b","timeline":2`: {history.EndedByLeader, ""},
	} {
		s := newStore(map[string]string{
			keyUnprotected:      `[` + openPeriod + `}]`,
			string(history.Key): `{"unprotected_periods":[{` + next + `,"start":"2027-01-02T10:05:00Z"}]}`,
		})
		got := s.migrate(t, false).Unprotected
		ended := func(u history.Unprotected, e history.Ending) bool { return u.EndedBy == e }
		if !slices.EqualFunc(got, want, ended) || got[0].Start.Minute() != 0 {
			t.Errorf("before %s: got %+v", next, got)
		}
	}
}
