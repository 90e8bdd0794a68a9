package restore

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
)

const (
	declaration = `"pgha":{"restore":{"id":"once","to_latest":true}}`
	systemID    = "7000000000000000001"
)

// put writes a key, which increments its revision.
func (s *snapshotStore) put(t *testing.T, key, value string) {
	t.Helper()
	if _, err := s.Apply(t.Context(), dcs.Txn{Then: []dcs.Op{{Key: key, Value: []byte(value)}}}); err != nil {
		t.Fatal(err)
	}
}

// bootstrapping is a member that has read the store and is not the leader yet.
type bootstrapping struct{}

func (bootstrapping) State() feature.State     { return feature.State{Name: "a", Joined: true} }
func (bootstrapping) LeaderFor() time.Duration { return 0 }

func runDeclared(t *testing.T, store *snapshotStore, files memoryFiles, member feature.Member, want config.Restore) error {
	t.Helper()
	want.ToLatest = true
	d := &Declared{Planner: plannerOf(store, oneBackup(15)), Store: store, State: files, Settings: func() config.Restore { return want }}
	return d.run(t.Context(), feature.Env{Member: member, Log: zap.NewNop(), Problems: ignoredProblems{}})
}

func TestDeclared_RefusesInheritedDeclaration(t *testing.T) {
	for _, c := range []struct{ name, first, edited, refusal string }{
		{name: "bootstrap", first: "{" + declaration + "}", refusal: "created"},
		{name: "standby cluster", first: "{}", edited: `{"standby_cluster":{"host":"x"},` + declaration + "}", refusal: "standby"},
		{name: "declared later", first: "{}", edited: "{" + declaration + "}"},
		{name: "settings are newer than the snapshot", first: "{}"},
	} {
		store := &snapshotStore{stateOf(map[string]string{"initialize": systemID, "config": c.first}).Snapshot}
		if c.edited != "" {
			store.put(t, dcs.KeyConfig, c.edited)
		}
		for range 2 { // the second leader has a new state directory, and the cluster has been edited or promoted
			if err := declaredOf(store, memoryFiles{}, oneBackup(15))(); err != nil {
				t.Fatalf("%s: %v", c.name, err)
			}
			store.put(t, dcs.KeyConfig, "{"+declaration+"}")
		}
		r, reason := dcs.Decode(store.Snapshot).Restore, storedIDs(store.Snapshot)["once"]
		if r.Active() != (c.refusal == "") || !strings.Contains(reason, c.refusal) {
			t.Errorf("%s: got %+v and refusal %q, want refusal %q", c.name, r, reason, c.refusal)
		}
	}
}

// With existing data, the first leader writes the configuration after the initialize key.
func TestDeclared_RefusesDeclarationInFirstConfiguration(t *testing.T) {
	store := &snapshotStore{stateOf(map[string]string{"initialize": systemID, "config": ""}).Snapshot}
	store.KVs = append(store.KVs, dcs.KV{Key: dcs.KeyConfig, Value: []byte("{" + declaration + "}"), CreateRevision: 2, ModRevision: 2})
	err := declaredOf(store, memoryFiles{}, oneBackup(15))()
	if r := dcs.Decode(store.Snapshot).Restore; err != nil || r.Active() {
		t.Errorf("got error %v and %+v, want no restore", err, r)
	}
}

func TestDeclared_RemembersDeclarationSeenDuringBootstrap(t *testing.T) {
	store, files, want := &snapshotStore{}, memoryFiles{}, config.Restore{ID: "once"}
	if err := runDeclared(t, store, files, bootstrapping{}, want); err != nil {
		t.Fatal(err)
	}
	store.Snapshot = stateOf(map[string]string{"initialize": systemID}).Snapshot
	store.put(t, dcs.KeyConfig, "{"+declaration+"}") // edited before the next run
	err := runDeclared(t, store, files, primary{}, want)
	if r := dcs.Decode(store.Snapshot).Restore; err != nil || r.Active() {
		t.Errorf("got error %v and %+v, want no restore", err, r)
	}
}

func TestDeclared_OverwritesPrimaryOnlyWithInPlace(t *testing.T) {
	for _, want := range []config.Restore{{}, {InPlace: true}, {Member: "a"}, {Member: "a", InPlace: true}} {
		inPlace := want.InPlace && want.Member != ""
		want.ID = "once"
		store := &snapshotStore{stateOf(map[string]string{"members/b": "", "members/c": ""}).Snapshot}
		err := runDeclared(t, store, memoryFiles{}, primary{}, want)
		if r := dcs.Decode(store.Snapshot).Restore; r.Active() != inPlace || (err == nil) != inPlace {
			t.Errorf("%+v: got error %v and %+v", want, err, r)
		}
	}
}

func TestDeclared_RequestExpiresUnlessRestoreHasBegun(t *testing.T) {
	for phase, kept := range map[string]bool{"requested": false, "restoring": true} {
		synctest.Test(t, func(t *testing.T) {
			store := &snapshotStore{stateOf(map[string]string{
				dcs.KeyRestore: `{"id":1,"member":"b","phase":"` + phase + `","accept_epoch":0}`, keyDeclared: `{"once":""}`,
			}).Snapshot}
			run := declaredOf(store, memoryFiles{}, oneBackup(15))
			for _, want := range []bool{true, true, kept} {
				err := run()
				if r := dcs.Decode(store.Snapshot).Restore; err != nil || r.Accept != want || r.Active() != want {
					t.Fatalf("%s: got error %v and %+v, want an active restore: %t", phase, err, r, want)
				}
				time.Sleep(startTimeout / 2)
			}
		})
	}
}
