package setup

import (
	"encoding/json"
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/pgha/pgha/internal/command/lockstep"
	"github.com/pgha/pgha/internal/hostfile"
)

// The package can be upgraded between a migration and its end.
func TestSamples_MigrationOpensWhole(t *testing.T) {
	text, err := os.ReadFile("../../../test/samples/testdata/unreleased/migration.json")
	if err != nil {
		t.Fatal(err)
	}
	m, err := decodeMigration(text)
	if err != nil {
		t.Fatal(err)
	}
	if steps := (&migrator{migration: m}).steps(); m.Goal != lockstep.Migrate || m.Done != len(steps) {
		t.Errorf("a complete migration has goal %d, and %d of %d steps", m.Goal, m.Done, len(steps))
	}
	written, err := json.Marshal(m)
	var want, got any
	if err := errors.Join(err, json.Unmarshal(text, &want), json.Unmarshal(written, &got)); err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Error(diff)
	}
}

func TestCheckGoal(t *testing.T) {
	at := func(goal lockstep.Goal, done int) hostStatus {
		return hostStatus{migrationStatus: migrationStatus{Progress: lockstep.Progress{Goal: goal, Done: done}, Reached: done}}
	}
	complete := at(lockstep.Migrate, forwardStepCount)
	for name, c := range map[string]struct {
		goal  lockstep.Goal
		other hostStatus
		want  string
	}{
		"finish":                      {lockstep.Finish, complete, ""},
		"finish again":                {lockstep.Finish, at(lockstep.Finish, 1), ""},
		"finish early":                {lockstep.Finish, at(lockstep.Migrate, stepClients), "not complete"},
		"finish during a rollback":    {lockstep.Finish, at(lockstep.Back, 0), "another way"},
		"roll back early":             {lockstep.Back, at(lockstep.Migrate, stepPause), ""},
		"roll back during the finish": {lockstep.Back, at(lockstep.Finish, 0), "another way"},
		"roll back without a host":    {lockstep.Back, hostStatus{err: errors.New("timeout")}, "could not reach"},
		"continue before the agents":  {lockstep.Migrate, at(lockstep.Migrate, stepPrimary), "needs all hosts"},
	} {
		err := checkGoal(c.goal, []hostStatus{complete, c.other})
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", name, err, c.want)
		}
	}
}

func TestRollback_OneServerLeads(t *testing.T) {
	hosts := []string{"10.0.0.1", "10.0.0.2", "10.0.0.3"}
	leads := func(own int, without ...string) bool {
		m := &migration{Host: &hostfile.Host{Choices: hostfile.Choices{Hosts: hosts, WitnessHost: hosts[2]}, Address: hosts[own]}}
		m.follow(lockstep.Progress{Goal: lockstep.Back, Without: without})
		return m.leadsRollback()
	}
	got := []bool{leads(0), leads(1), leads(1, hosts[0]), leads(2, hosts[0], hosts[1]), leads(0, hosts...)}
	if diff := cmp.Diff([]bool{true, false, true, false, true}, got); diff != "" {
		t.Error(diff)
	}
}

func TestWithComments_IsRepeatableAndReversible(t *testing.T) {
	const text = "MAILTO=x\n  0 1 * * * backup\r\n#0 1 * * * backup\n"
	lines := []string{"0 1 * * * backup"}
	disabled := withComments(withComments(text, lines, true), lines, true)
	if disabled != strings.Replace(text, "  0", commentPrefix+"  0", 1) || withComments(disabled, lines, false) != text {
		t.Errorf("got %q", disabled)
	}
}

func TestCheckAdoptedProxy_MigratedClusterNeedsEqualRules(t *testing.T) {
	for rule, ok := range map[string]bool{
		"host all all 10.0.0.0/24 scram-sha-256": true, "host all all 10.0.0.0/30 scram-sha-256": false, "host all all 10.0.0.4/32 trust": false,
	} {
		tr := &transition{host: &hostfile.Host{Choices: hostfile.Choices{Adopted: "1", Hosts: []string{"10.0.0.1"}}, Address: "10.0.0.4"}}
		tr.settings.PostgreSQL.PgHBA = []string{"host replication all 10.0.0.1/32 md5", rule}
		if err := tr.checkAdoptedProxy(t.Context()); (err == nil) != ok {
			t.Errorf("%s: got %v", rule, err)
		}
	}
}
