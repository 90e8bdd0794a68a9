package ui

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/api/dumpapi"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
)

const (
	scope   = "orders"
	optime  = 0x2A3000060
	markup  = `<img src=x onerror="alert(1)">`
	baseDoc = `{"ttl":10,"loop_wait":3,"retry_timeout":3,"synchronous_mode":%s,"postgresql":{"parameters":` +
		`{"work_mem":"4MB","max_connections":200,"archive_command":"upload --key=hunter2 %%p"}}}`
)

var now = time.Date(2031, 5, 4, 3, 20, 0, 0, time.UTC)

type object = map[string]any

func encode(v any) string {
	text, err := json.Marshal(v)
	if err != nil {
		panic(err)
	}
	return string(text)
}

// fixture is a cluster as the keys in the store, and the members whose agents do not respond.
type fixture struct {
	keys   map[string]string
	silent []string
}

// newFixture returns a healthy cluster. The first member leads, and the next two are its quorum.
func newFixture(names ...string) *fixture {
	f := &fixture{keys: map[string]string{
		dcs.KeyInitialize: "7300000000000000001", dcs.KeyLeader: names[0], dcs.KeyConfig: fmt.Sprintf(baseDoc, "false"),
		dcs.KeyStatus: encode(object{"optime": optime}),
	}}
	for i, name := range names {
		f.member(name, i, nil)
	}
	if len(names) > 2 {
		f.keys[dcs.KeyConfig] = fmt.Sprintf(baseDoc, `"quorum"`)
		f.keys[dcs.KeySync] = encode(object{"leader": names[0], "sync_standby": names[1] + "," + names[2], "quorum": 1})
		change := func(age time.Duration, from, to int, cause history.Cause, phases history.Phases) history.RoleChange {
			return history.RoleChange{
				Time: now.Add(-age), From: names[from], To: names[to], Cause: cause, Phases: phases, Lossless: true,
				FromTimeline: uint32(from + 1), Timeline: uint32(from + 2), Rule: "race.acquire",
			}
		}
		records := []history.RoleChange{
			change(200*time.Hour, 0, 1, history.Switchover, history.Phases{FenceMS: 120, ElectMS: 14, PromoteMS: 90}),
			change(90*time.Hour, 1, 2, history.LeaderLost, history.Phases{DetectMS: 700, FenceMS: 80, ElectMS: 30, PromoteMS: 140}),
			change(31*time.Hour, 2, 0, history.Switchover, history.Phases{FenceMS: 180, ElectMS: 12, PromoteMS: 110}),
		}
		records[2].Requester = "admin (web UI, 192.0.2.5)"
		log := history.Log{RoleChanges: records}
		log.Interruptions = []history.Interruption{{
			Time: records[2].Time.Add(time.Hour), Member: records[2].To, Cause: history.StandbyWait,
			Detail: "commits waited for synchronous standbys", MinMS: 7000, MaxMS: 9000,
		}}
		log.Changes = []history.AuditRecord{{Time: records[2].Time, Change: api.Change{
			Actor:  account.Actor{Account: "admin", Via: "web UI", From: "192.0.2.5"},
			Action: "switch over from " + names[2] + " to " + names[0],
		}}}
		log.Refusals = []history.AuditRecord{{Time: now.Add(-time.Hour), Change: api.Change{
			Actor:  account.Actor{Account: "vera", Via: "pghactl restart", From: "192.0.2.6"},
			Action: "restart " + names[0], Detail: "permission denied", Outcome: api.OutcomeRefused,
		}}}
		f.keys[string(history.Key)] = encode(log)
	}
	return f
}

// member sets the key of the member with the given index.
func (f *fixture) member(name string, i int, changes object) {
	lsn := optime - (i-1)*(i-1)*4096
	m := object{
		"conn_url": fmt.Sprintf("postgres://192.0.2.%d:5432/postgres", 11+i), "state": "running", "role": "replica",
		"timeline": 4, "version": "4.1.4", "xlog_location": lsn, "receive_lsn": lsn, "replay_lsn": lsn,
		"replication_state": "streaming", "pgha": object{"version": "0.1.0"},
	}
	if i == 0 {
		changes = object{"role": "primary", "xlog_location": optime, "replication_state": nil}
	}
	maps.Copy(m, changes)
	f.keys[dcs.MemberKey(name)] = encode(m)
}

func (f *fixture) snapshot() dcs.Snapshot {
	snap := dcs.Snapshot{Revision: 9}
	for _, key := range slices.Sorted(maps.Keys(f.keys)) {
		snap.KVs = append(snap.KVs, dcs.KV{Key: key, Value: []byte(f.keys[key]), ModRevision: 5, CreateRevision: 5, Lease: 7})
	}
	return snap
}

func (f *fixture) frame() *frame {
	v := admin.New(admin.Options{Scope: scope}).Status(cluster.Decode(f.snapshot(), scope))
	out := &frame{Now: now, Agent: v.Members[0].Name, View: v, Details: map[string]api.StatusDocument{}, Trends: map[string]trend{}}
	live := cluster.Observation{State: v.Source, Namespace: v.Namespace, Now: now, Ports: map[string]cluster.Reach{}}
	for i, m := range v.Members {
		report, silent := cluster.Report{Member: m.Name, Reach: cluster.Reached, Deployment: api.DeployedByInit}, slices.Contains(f.silent, m.Name)
		if silent {
			report.Reach, report.Error = cluster.TimedOut, "request timed out"
		} else {
			report.Reachable = true
			out.Details[m.Name], out.Trends[m.Name] = fixtureDetails(v, m, i)
		}
		if live.Reports = append(live.Reports, report); i < 3 {
			live.Etcd = append(live.Etcd, dcs.StoreMember{Name: m.Name, Healthy: !silent})
		}
	}
	out.View = cluster.Diagnose(live)
	return out
}

func fixtureDetails(v *cluster.View, m api.MemberStatus, i int) (d api.StatusDocument, history trend) {
	d.ServerVersion, d.Usage = 170005, &api.Usage{Volumes: []api.Volume{{SizeBytes: 500 << 30, FreeBytes: int64(320-28*i) << 30}}}
	for _, other := range v.Members {
		if m.Name == v.Leader && other.Name != m.Name {
			d.Usage.Slots = append(d.Usage.Slots, api.SlotUsage{Name: other.Name, Active: running(other), RetainedBytes: 16 << 20})
		}
	}
	if m.State == "creating replica" {
		d.Pgha.Job = api.Job{Kind: "clone", Detail: "from " + v.Leader, Done: 70 << 30, Total: 180 << 30, Rate: 200 << 20}
	}
	for n := 100; n > 0; n-- {
		at := now.Add(-time.Duration(n) * sampleInterval)
		history.lag = append(history.lag, point{at, math.Pow(math.Sin(float64(n*i)/11), 8) * float64(n<<13)})
		history.disk = append(history.disk, point{at, d.Usage.Volumes[0].UsedRatio() - float64(n)/2000})
	}
	return d, history
}

// frames returns clusters of one, three and nine members, healthy and broken.
func frames() map[string]*frame {
	three := func() *fixture { return newFixture("pg-1", "pg-2", "pg-3") }
	nine := func() *fixture {
		f := newFixture("pg-1", "pg-2", "pg-3", "pg-4", "pg-5", "pg-6", "pg-7", "pg-8", "reporting-eu-central-replica-9")
		f.member("pg-6", 5, object{"pgha": object{"version": "0.1.0", "upstream": "pg-5"}})
		return f
	}
	stopped, silent, leaderless, degraded, hostile := newFixture("pg-1"), three(), three(), nine(), newFixture(markup, markup+"2", "c")
	stopped.member("pg-1", 1, object{"state": "start failed", "replication_state": nil})
	silent.silent = []string{"pg-1"}
	for _, f := range []*fixture{stopped, leaderless} {
		delete(f.keys, dcs.KeyLeader)
	}
	delete(leaderless.keys, dcs.MemberKey("pg-1"))
	leaderless.keys[dcs.KeyStatus] = encode(object{"optime": optime, "retain_slots": []string{"pg_1"}})
	leaderless.member("pg-2", 1, object{"replication_state": nil})
	leaderless.member("pg-3", 2, object{"replication_state": nil})
	degraded.member("pg-4", 3, object{"state": "creating replica", "replication_state": nil})
	degraded.member("pg-7", 6, object{"pending_restart": true, "pending_restart_reason": object{
		"max_connections": object{"old_value": "100", "new_value": "200"},
	}})
	degraded.silent = []string{"pg-8"}
	hostile.member("c", 2, object{"state": markup + "\r\nevent: injected", "replication_state": nil})
	stale, unprotected, asynchronous, lowered := three().frame(), three(), three(), three().frame()
	unprotected.keys[dcs.KeySync] = encode(object{"leader": "pg-1"})
	asynchronous.keys[dcs.KeyConfig] = fmt.Sprintf(baseDoc, "false")
	lowered.Details["pg-1"] = api.StatusDocument{Sync: &api.SyncState{Lowered: 1}}
	stale.Stale, stale.StoreSeen = true, now.Add(-12*time.Second)
	return map[string]*frame{
		"one": newFixture("pg-1").frame(), "one-stopped": stopped.frame(),
		"three": three().frame(), "three-silent": silent.frame(), "three-leaderless": leaderless.frame(), "three-stale": stale,
		"three-unprotected": unprotected.frame(), "three-asynchronous": asynchronous.frame(), "three-lowered": lowered,
		"nine": nine().frame(), "nine-degraded": degraded.frame(), "hostile": hostile.frame(),
	}
}

func fixtureBackups() backupListing {
	day := func(n float64) time.Time { return now.Add(-time.Duration(n * 24 * float64(time.Hour))) }
	r := backupclient.RepoOverview{Name: "repo1", Waiting: 6, Window: backupapi.Window{
		Intervals: []backupapi.Interval{{From: day(8), To: day(4.8)}, {From: day(4), To: day(0.001)}},
		Gaps:      []backupapi.Gap{{From: day(4.8), To: day(4), Missing: 3, FirstMissing: "0000000200000001000000A4"}},
	}}
	for n := 8; n > 0; n-- {
		kind := cmp.Or(map[int]backupapi.Type{8: backupapi.Full, 4: backupapi.Full}[n], backupapi.Differential)
		r.Backups = append(r.Backups, backupapi.Backup{
			Name: day(float64(n)).Format("20060102-150405F"), Type: kind, Stop: day(float64(n)), Timeline: 4, Size: 180 << 30, StoredSize: int64(n) << 30,
		})
	}
	dumps := map[string]json.RawMessage{dumpapi.Listing: json.RawMessage(`[{"name":"20310503T0100Z","status":"complete"}]`)}
	return backupListing{Overview: backupclient.Overview{Tool: "pgbackrest", Extra: dumps, Repos: []backupclient.RepoOverview{r}, Jobs: []backupclient.JobOverview{
		{
			Name: "repo1 full", Schedule: "0 2 * * 0", JobStatus: backupclient.JobStatus{LastSuccess: day(4)},
			Running: &feature.Record{Member: "pg-1", Progress: feature.Progress{Done: 40 << 30, Total: 180 << 30}},
		},
		{Name: "repo1 differential", Schedule: "0 2 * * 1-6", Next: day(-0.4), JobStatus: backupclient.JobStatus{
			LastSuccess: day(1), Failures: 1, LastFailure: day(0.05), Error: "access to bucket hunter2 denied",
		}},
		{Name: "verify", Schedule: "0 5 * * 6", Next: day(-5), JobStatus: backupclient.JobStatus{
			Kind: "verify", LastSuccess: day(2), Result: json.RawMessage(`{"restore_seconds":700,"replay_seconds":80}`),
		}},
	}}}
}
