package admin

import (
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/election"
)

// effect is what the findings mean for a change.
type effect int

const (
	none effect = iota
	warns
	blocksIfStrict
	blocks
)

func worstOf(change ConfigChange) (problem.Problem, effect) {
	findings := ValidateConfig(change)
	if f, found := Blocker(findings); found {
		return f, blocks
	}
	change.Strict = true
	if f, found := Blocker(ValidateConfig(change)); found {
		return f, blocksIfStrict
	}
	if len(findings) > 0 {
		return findings[0], warns
	}
	return problem.Problem{}, none
}

func TestValidateConfig_Severity(t *testing.T) {
	t.Parallel()
	withMember := func(m election.Member) election.Cluster {
		m.Name = "b"
		return election.Cluster{Members: []election.Member{{Name: "a", PghaVersion: "1"}, m}}
	}
	ledBy := func(role string) election.Cluster {
		c := withMember(election.Member{Role: role, PghaVersion: "1"})
		c.Leader = election.Leader{Present: true, Name: "b"}
		return c
	}
	pgha := withMember(election.Member{Version: "4.1.4", PghaVersion: "1"})
	patroni3, patroni4 := withMember(election.Member{Version: "3.3.2"}), withMember(election.Member{Version: "4.0.1"})
	unversioned := withMember(election.Member{})
	const (
		plain   = `{"ttl":30}`
		sync    = `{"ttl":30,"synchronous_mode":true}`
		quorum  = `{"ttl":30,"synchronous_mode":"quorum"}`
		standby = `{"standby_cluster":{"host":"far"}}`
		discard = `{"standby_cluster":{"host":"far","gives_up_timeline":3}}`
		invalid = `{"synchronous_mode":"sometimes"}`
	)
	large := `{"postgresql":{"parameters":{"app.text":"` + strings.Repeat("x", 1<<20) + `"}}}`
	for _, tc := range []struct {
		name          string
		cluster       election.Cluster
		before, after string
		want          effect
		text          string
	}{
		{"too large", pgha, plain, large, blocks, "the limit is 1 MiB"},
		{"already too large", pgha, large, large + " ", none, ""},
		{"quorum with Patroni 3", patroni3, sync, quorum, blocks, "(b)"},
		{"quorum with Patroni of unknown version", unversioned, plain, quorum, blocks, "(b)"},
		{"quorum with Patroni 4", patroni4, plain, quorum, none, ""},
		{"quorum with pgha only", pgha, plain, quorum, none, ""},
		{"quorum already enabled", patroni3, quorum, quorum, warns, "(b)"},
		{"synchronous mode with Patroni 3", patroni3, plain, sync, none, ""},
		{"short ttl with pgha only", pgha, plain, `{"ttl":10}`, none, ""},
		{"short ttl with Patroni", patroni4, plain, `{"ttl":19}`, blocks, "(b)"},
		{"minimum ttl of Patroni", patroni4, plain, `{"ttl":20}`, none, ""},
		{"short ttl unchanged", patroni4, `{"ttl":10}`, `{"ttl":10}`, warns, "(b)"},
		{"demotion with a primary", ledBy("primary"), plain, standby, none, ""},
		{"demotion without a leader", pgha, plain, standby, blocks, "no primary"},
		{"demotion before the leader is promoted", ledBy("replica"), plain, standby, blocks, "no primary"},
		{"demotion that discards commits", pgha, plain, discard, none, ""},
		{"already a standby cluster", pgha, standby, standby, none, ""},
		{"promotion without a leader", pgha, standby, plain, none, ""},
		{"inconsistent timing", pgha, plain, `{"ttl":5}`, blocksIfStrict, "raise ttl to 9"},
		{"inconsistent timing unchanged", pgha, `{"ttl":5}`, `{"ttl":5}`, warns, "raise ttl to 9"},
		{"size with a unit", pgha, `{}`, `{"maximum_lag_on_failover":"1MB"}`, blocksIfStrict, "1048576"},
		{"misspelled key", pgha, `{}`, `{"failsafe_mod":true}`, blocksIfStrict, "failsafe_mode"},
		{"misspelled key unchanged", pgha, `{"failsafe_mod":true}`, `{"failsafe_mod":true}`, warns, "failsafe_mode"},
		{"unknown key", pgha, `{}`, `{"replicas":3}`, blocksIfStrict, "replicas: unknown key"},
		{"unknown key of pgha", pgha, `{}`, `{"pgha":{"colour":3}}`, blocksIfStrict, "pgha.colour"},
		{"misspelled key of a slot", pgha, `{}`, `{"slots":{"s":{"typ":"logical"}}}`, blocksIfStrict, "did you mean type"},
		{"misspelled key of standby_cluster", pgha, standby, `{"standby_cluster":{"host":"far","prot":1}}`, blocksIfStrict, "did you mean port"},
		{"misspelled parameter", pgha, `{}`, `{"postgresql":{"parameters":{"work_men":"1MB"}}}`, blocksIfStrict, "work_mem"},
		{"invalid boolean", pgha, `{}`, `{"failsafe_mode":"maybe"}`, blocksIfStrict, "expected true or false"},
		{"ttl above the maximum", pgha, `{}`, `{"ttl":9999}`, blocksIfStrict, "from 3 to 3600"},
		{"shared parameter out of range", pgha, `{}`, `{"postgresql":{"parameters":{"max_connections":5}}}`, blocksIfStrict, "from 25"},
		{"derived parameter", pgha, `{}`, `{"postgresql":{"parameters":{"port":1}}}`, blocksIfStrict, "ignored"},
		{"risky but valid parameter", pgha, `{}`, `{"postgresql":{"parameters":{"fsync":"off"}}}`, none, ""},
		{"invalid value unchanged", pgha, invalid, invalid, blocks, "same edit"},
		{"not an object", pgha, plain, `[]`, blocks, ""},
	} {
		change := ConfigChange{Before: []byte(tc.before), After: []byte(tc.after), Cluster: tc.cluster}
		worst, got := worstOf(change)
		if got != tc.want || !strings.Contains(worst.String(), tc.text) {
			t.Errorf("%s: got effect %d, %q; want %d, %q", tc.name, got, worst, tc.want, tc.text)
		}
	}
}

// Agents keep their last valid configuration while the stored one is invalid, so repairing it is not a demotion.
func TestValidateConfig_ComparesWithConfigInEffect(t *testing.T) {
	t.Parallel()
	change := ConfigChange{Before: []byte("garbage"), After: []byte(`{"standby_cluster":{"host":"far"}}`)}
	if _, rejected := Blocker(ValidateConfig(change)); !rejected {
		t.Error("accepted a demotion without a primary")
	}
	change.InEffect = &config.Dynamic{StandbyCluster: &config.StandbyCluster{Host: "far"}}
	if f, rejected := Blocker(ValidateConfig(change)); rejected {
		t.Errorf("rejected the repair of a standby cluster's configuration: %s", f)
	}
}
