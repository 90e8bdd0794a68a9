package setup

import (
	"context"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/feature/backup"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/profile"
)

// serverFactsOf returns the facts about a running server to adopt.
func serverFactsOf(t *testing.T, standby bool) *serverToAdopt {
	t.Helper()
	s := testServer("*", map[string]string{"work_mem": "7MB"})
	s.SystemID = "7001"
	s.Standby = standby
	s.Needs.Libraries = []string{"postgis"}
	dir := t.TempDir()
	return &serverToAdopt{record: hostfile.Adoption{DataDir: dir, Standby: standby}, running: s, dataDir: dir, port: 5433}
}

func voter(n string) admin.MemberInfo {
	address := "10.0.0." + n
	return admin.MemberInfo{
		Name: "db" + n, Host: address, Role: "replica", State: "streaming",
		Etcd: "voter", EtcdEndpoint: address + ":2379", EtcdResponding: true,
	}
}

// runningCluster implements facts.cluster for a cluster of PostgreSQL 17 with poolers.
func runningCluster(
	t *testing.T, settings string, members ...admin.MemberInfo,
) func(context.Context, *hostfile.Host, bool) (clusterFacts, error) {
	t.Helper()
	parsed, _, err := config.ParseDynamic([]byte(settings))
	if err != nil {
		t.Fatal(err)
	}
	return func(_ context.Context, _ *hostfile.Host, withSettings bool) (f clusterFacts, _ error) {
		if withSettings {
			f = clusterFacts{settings: parsed, major: 17, pooler: true}
		}
		f.membership.Members = members
		return f, nil
	}
}

func texts(changes []change) (list []string) {
	for _, c := range changes {
		if c.text != "" {
			list = append(list, c.text)
		}
	}
	return list
}

func TestJoinCluster_FollowsClusterAndReplacesLostVoter(t *testing.T) {
	lost := admin.MemberInfo{Name: "db3", Etcd: "voter", EtcdEndpoint: "10.0.0.3:2379"}
	o := Options{Token: testToken(func(*hostfile.Choices) {}), Join: true, Address: "10.0.0.4", Config: hostfile.DefaultConfig}
	f := facts{
		machine: testMachine(t, "db4", "10.0.0.4", "15", "17"),
		cluster: runningCluster(t, `{"synchronous_mode": true, "pgha": {"dns_name": "db", "backup": {"to": "/mnt/new"}}}`,
			voter("1"), voter("2"), lost),
	}
	p, err := planWith(t, nil, nil, o, f)
	if err != nil {
		t.Fatal(err)
	}
	got := fmt.Sprint(p.Hosts, p.Seeds, p.Voter, p.PGVersion, p.Pooler, []string{p.SynchronousMode, p.DNSName, p.Backup})
	if want := "[10.0.0.1 10.0.0.2 10.0.0.4] [10.0.0.1 10.0.0.2 10.0.0.4] true 17 true [on db /mnt/new]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if got := texts(p.before(p.command(io.Discard))); !slices.Equal(got, []string{"Removed db3 from the cluster."}) {
		t.Errorf("got the removals %q", got)
	}
	if p.newVIP || p.app.created || p.backup.PgBackRest == nil || p.report().founded() {
		t.Errorf("the host is not treated as a further one: %+v", p.transition)
	}
	o.DNSName = "other"
	if _, err := planWith(t, nil, nil, o, f); err == nil || !strings.Contains(err.Error(), `the cluster has "db"`) {
		t.Errorf("with another name: %v", err)
	}
}

func TestRejoinCluster_KeepsEtcdDataOnlyOfAMember(t *testing.T) {
	first := firstHost(t, func(*Options) {})
	writeFiles(t, first)
	for want, members := range map[seatState][]admin.MemberInfo{
		seated:   {voter("1"), voter("2"), voter("5")},
		unseated: {voter("2"), voter("5")},
	} {
		p, err := planStored(t, first.ConfigFile, Options{Join: true}, facts{cluster: runningCluster(t, "{}", members...)})
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(p.Seeds); p.seat != want || !p.Voter || got != "[10.0.0.1 10.0.0.2 10.0.0.5]" {
			t.Errorf("got the seat %d and the seeds %s, want the seat %d", p.seat, got, want)
		}
		p.config.Pgha.Etcd.DataDir = t.TempDir()
		writeTestFile(t, filepath.Join(p.config.Pgha.Etcd.DataDir, "etcd/db"), "")
		if got := texts(p.delta().seatChanges(t.Context())); (len(got) == 1) != (want == unseated) {
			t.Errorf("seat %d: got the changes %q", want, got)
		}
	}
}

func TestRestoreCluster_TakesChoicesFromRepository(t *testing.T) {
	o := defaults()
	o.Restore = true
	o.Backup = "/mnt/moved"
	o.DNSName = "new"
	point := restorePoint{Cluster: "orders", Backup: backupapi.Backup{Major: 15}, LastSegment: "000000020000000000000011"}
	point.Saved = &backup.Saved{Pooler: true, Settings: []byte(
		`{"synchronous_mode": true, "pgha": {"proxy": true, "dns_name": "old", "backup": {"to": "/mnt/old"}}}`)}
	f := facts{machine: testMachine(t, "db1", "10.0.0.1", "15", "17"), appPassword: "of another cluster"}
	f.restorePoint = func(context.Context, repository, string, config.RecoveryTarget) (restorePoint, error) {
		return point, nil
	}
	p, err := planWith(t, nil, nil, o, f)
	if err != nil {
		t.Fatal(err)
	}
	got := fmt.Sprint([]string{p.Cluster, p.SynchronousMode, p.DNSName, p.Backup, p.DataDir}, p.Pooler, p.ResetsAdmin)
	if want := "[orders on new /mnt/moved /var/lib/pgha/15/orders] true true"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if p.DataSource.TakeOverAt != point.LastSegment || p.BackupMarker == "" || p.confirm == nil {
		t.Errorf("the restore lacks its source, its marker or its confirmation: %+v", p.host)
	}
	if role, password := p.report().login(); role != profile.AppRole || password != "" || p.AppVerifier != "" {
		t.Errorf("got the role %s with the password %q", role, password)
	}
	f.machine = testMachine(t, "db1", "10.0.0.1", "17")
	if _, err := planWith(t, nil, nil, o, f); err == nil || !strings.Contains(err.Error(), "the backup needs PostgreSQL 15") {
		t.Errorf("without its version: %v", err)
	}
}

func TestAdoptServer_RequiresPrimaryFirstAndThenItsStandbys(t *testing.T) {
	o := defaults()
	o.Adopt = true
	one := testMachine(t, "db1", "10.0.0.1", "17")
	two := testMachine(t, "db2", "10.0.0.2", "17")
	first, err := planWith(t, nil, nil, o, facts{machine: one, server: serverFactsOf(t, false)})
	if err != nil {
		t.Fatal(err)
	}
	if first.Adopted != "7001" || first.Port != 5433 || first.DataDir != first.Adoption.DataDir || first.Needs == nil ||
		first.AppVerifier != "" || !strings.Contains(string(first.Settings), "7MB") {
		t.Errorf("got %+v", first.host)
	}
	later := Options{Token: first.Token(), Adopt: true, Config: hostfile.DefaultConfig}
	second, err := planWith(t, nil, nil, later, facts{machine: two, server: serverFactsOf(t, true)})
	if err != nil {
		t.Fatal(err)
	}
	for p, want := range map[*planned]int{first: 1, second: 0} {
		if got := texts(p.after(p.command(io.Discard))); len(got) != want {
			t.Errorf("%s: only the primary gets roles, but got %q", p.Name, got)
		}
	}
	foreign := serverFactsOf(t, true)
	foreign.running.SystemID = "7002"
	for want, c := range map[string]struct {
		o Options
		f facts
	}{
		"this server is a standby": {o, facts{machine: one, server: serverFactsOf(t, true)}},
		"a second primary":         {later, facts{machine: two, server: serverFactsOf(t, false)}},
		"not a copy":               {later, facts{machine: two, server: foreign}},
	} {
		if _, err := planWith(t, nil, nil, c.o, c.f); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestAdoptServer_InterruptedHandoverOnlyContinues(t *testing.T) {
	o := defaults()
	o.Adopt = true
	o.Config = filepath.Join(t.TempDir(), "pgha.yml")
	server := serverFactsOf(t, false)
	f := facts{machine: testMachine(t, "db1", "10.0.0.1", "17"), server: server}
	first, err := planWith(t, hostdir.Of(o.Config), nil, o, f)
	if err != nil {
		t.Fatal(err)
	}
	first.Adoption.Prepared = true
	writeFiles(t, first)
	stopped := &serverToAdopt{record: *first.Adoption, dataDir: server.dataDir}
	p, err := planStored(t, o.Config, Options{Adopt: true, NoStart: true}, facts{server: stopped})
	if err != nil {
		t.Fatal(err)
	}
	changes, err := p.command(io.Discard).apply(t.Context(), p.old, p.transition)
	if err != nil || len(changes) > 0 || p.handover == nil || !p.dir.IsStored(p.host) {
		t.Errorf("got the changes %q, the error %v and the host %+v", texts(changes), err, p.host)
	}
}

func TestRecoverHost_StoresOnlyThisHost(t *testing.T) {
	p := firstHost(t, func(o *Options) { o.Witness = true })
	writeFiles(t, p)
	member, err := observeMember(p.host)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := p.command(io.Discard).apply(t.Context(), p.host, recoverHost(p.host, member)); err != nil {
		t.Fatal(err)
	}
	h, err := hostdir.Of(p.ConfigFile).Load()
	if err != nil {
		t.Fatal(err)
	}
	if !slices.Equal(h.Hosts, []string{"10.0.0.1"}) || h.WitnessHost != "" || !slices.Equal(h.Seeds, p.Seeds) ||
		strings.Contains(readTestFile(h.Path("pooler.env")), "10.0.0.2") {
		t.Errorf("got %+v", h)
	}
}
