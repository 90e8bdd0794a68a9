package history

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/feature"
)

type ledBy struct {
	feature.Member
	leader string
}

func (m ledBy) State() feature.State { return feature.State{Leader: m.leader} }

// startWriter runs a writer in a synctest bubble. stop stops it, and returns what it has stored.
func startWriter(t *testing.T, store storekey.Store, leader string) (w *writer, stop func() dcs.Snapshot) {
	_, _ = store.Apply(t.Context(), dcs.Txn{Then: []dcs.Op{ // nothing is stored if this fails
		{Key: dcs.KeyInitialize, Value: []byte("1")}, {Key: string(Key), Value: []byte("garbage")},
	}})
	env := feature.Env{Store: store, Member: ledBy{leader: leader}, Log: zap.NewNop(), Snapshot: func() dcs.Snapshot {
		s, _ := store.Load(t.Context())
		return s
	}}
	w = newWriter(nil)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() { done <- w.run(ctx, env) }()
	return w, func() dcs.Snapshot {
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
		return env.Snapshot()
	}
}

func request(n int, outcome api.Outcome) Log {
	return newAuditRecord(api.Change{Action: fmt.Sprint(n), Detail: strings.Repeat("x", 300), Outcome: outcome}).asLog()
}

// forgetfulStore applies every transaction, but loses the response.
type forgetfulStore struct{ storekey.Store }

func (s forgetfulStore) Apply(ctx context.Context, txn dcs.Txn) (dcs.TxnResult, error) {
	_, _ = s.Store.Apply(ctx, txn)
	return dcs.TxnResult{}, dcs.ErrUnknownOutcome
}

func TestWriter_StoresOnceAndKeepsTheNewest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const records = 200
		w, stop := startWriter(t, forgetfulStore{newStore()}, "a")
		for n := range uint64(records) {
			w.add(Log{
				RoleChanges:   []RoleChange{{Epoch: n, Time: time.Now(), To: "a"}},
				Interruptions: []Interruption{{Time: time.Now(), MinMS: int64(n)}},
			})
			<-time.After(time.Minute)
		}
		l := Decode(stop())
		if n := len(l.RoleChanges); n < 100 || n == records || int(l.RoleChanges[0].Epoch) != records-n {
			t.Errorf("got the role changes %+v", l.RoleChanges)
		}
		if n := len(l.Interruptions); n < 50 || n == records || int(l.Interruptions[0].MinMS) != records-n {
			t.Errorf("got the interruptions %+v", l.Interruptions)
		}
	})
}

func TestWriter_FloodDisplacesAndDelaysNoOtherKind(t *testing.T) {
	outcomes := []api.Outcome{api.OutcomeDone, api.OutcomeRefused, api.OutcomeUnauthenticated}
	for flooded, outcome := range outcomes {
		synctest.Test(t, func(t *testing.T) {
			store := newStore()
			w, stop := startWriter(t, store, "a")
			w.add(Log{RoleChanges: []RoleChange{{Epoch: 1, To: "a"}}})
			for _, o := range outcomes {
				w.add(request(0, o))
			}
			for n := range 600 {
				w.add(request(n, outcome))
				<-time.After(time.Second)
			}
			w.add(Log{RoleChanges: []RoleChange{{Epoch: 2, To: "b"}}})
			synctest.Wait()
			s, _ := store.Load(t.Context())
			stop()
			kv, _ := s.Get(string(Key))
			l := Decode(s)
			if len(l.RoleChanges) != 2 || s.Revision > writeBurst+30 || len(kv.Value) > MaxBytes {
				t.Errorf("%s: %d role changes, %d writes, %d bytes", outcome, len(l.RoleChanges), s.Revision, len(kv.Value))
			}
			for i, list := range [][]AuditRecord{l.Changes, l.Refusals, l.Unauthenticated} {
				if i != flooded && len(list) != 1 || i == flooded && list[len(list)-1].Action != "599" {
					t.Errorf("%s: got %+v", outcome, list)
				}
			}
		})
	}
}

func TestWriter_StoresWaitingRecordsWhenItStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newStore()
		w, stop := startWriter(t, store, "")
		w.add(request(1, api.OutcomeDone))
		<-time.After(time.Second)
		if s, _ := store.Load(t.Context()); len(Decode(s).Changes) != 0 {
			t.Error("the record was written during a failover")
		}
		if got := Decode(stop()).Changes; len(got) != 1 {
			t.Errorf("got %+v", got)
		}
	})
}

// An external etcd keeps every version of the log until it is compacted, which by default it never is.
func TestWriter_ClientsWithoutCredentialsCauseFewWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := newStore()
		w, stop := startWriter(t, store, "a")
		defer stop()
		for n := range 1200 { // two hours at the rate that the REST API reports
			<-time.After(6 * time.Second)
			w.add(request(n, api.OutcomeUnauthenticated))
		}
		<-time.After(7 * time.Second)
		w.add(request(0, api.OutcomeDone))
		<-time.After(time.Millisecond)
		s, _ := store.Load(t.Context())
		if l := Decode(s); s.Revision > 20 || len(l.Changes) != 1 {
			t.Errorf("got %d writes and %d changes", s.Revision, len(l.Changes))
		}
	})
}
