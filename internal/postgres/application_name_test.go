package postgres

import (
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
)

func TestApplicationName_SurvivesPostgreSQL(t *testing.T) {
	t.Parallel()
	a := newPrimary(t, "a")
	long := strings.Repeat("n", nameLength)
	seen := map[string]string{}
	for _, member := range []string{"PG-Node.b-01", long, long + "1", long + "2", "münchen", "mönchen", "m_nchen", "東京", "大阪"} {
		app := ApplicationName(member)
		if got := a.sql("SELECT set_config('application_name', '" + app + "', true)"); got != app {
			t.Errorf("%s: PostgreSQL changes %q to %q", member, app, got)
		}
		if other, taken := seen[strings.ToLower(app)]; taken || ApplicationName(app) != app {
			t.Errorf("%s: %q is also the name of %q, or changes when it is applied again", member, app, other)
		}
		seen[strings.ToLower(app)] = member
	}
	if seen["pg-node.b-01"] == "" || seen[long] != long {
		t.Errorf("a valid name was changed: %v", seen)
	}
}

func TestMemberNames_ResolveVotersWithoutAgent(t *testing.T) {
	t.Parallel()
	want := pgstate.SyncSetting{Any: true, Wait: 1, Names: []string{"a", "zürich", "übach"}}
	c := &election.Cluster{Members: []election.Member{{Name: "a"}, {Name: "zürich"}}}
	c.Sync.QuorumConfig = &election.QuorumConfig{Sets: []election.VoterSet{{Voters: []pgstate.Voter{{Name: "übach"}}}}}
	text, err := settingText(want, applicationNames([]string{"übach"}), nil)
	if err != nil || !strings.Contains(text, ApplicationName("übach")+unprovenSuffix) {
		t.Fatalf("got %q, %v", text, err)
	}
	set, err := ParseSyncText(text)
	if got := MemberNamesOf(c.KnownNames()).ResolveSetting(set); err != nil || !slices.Equal(got.Names, want.Names) {
		t.Errorf("got %v, %v", got, err)
	}
	o := Observation{Replication: []WalSender{{ApplicationName: ApplicationName("zürich")}, {ApplicationName: "z??rich"}}}
	if MemberNamesOf(c.KnownNames()).ResolveSenders(&o); o.Replication[0].Member() != "zürich" || o.Replication[1].Member() != "z??rich" {
		t.Errorf("got %+v", o.Replication)
	}
}
