package doctor

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/election"
)

func TestCheckDefaults_NamesWeakerSettings(t *testing.T) {
	for name, c := range map[string]struct {
		members int
		change  func(*election.Policy)
		want    []string
	}{
		"new cluster":  {3, func(*election.Policy) {}, nil},
		"longer lease": {3, func(p *election.Policy) { p.TTL = time.Minute }, nil},
		"short lease, not strict": {3, func(p *election.Policy) {
			p.TTL = 10 * time.Second
			p.Sync.Strict = false
		}, []string{"ttl=30", "synchronous_mode_strict=true"}},
		"from Patroni": {
			3, func(p *election.Policy) { *p = election.Policy{TTL: 20 * time.Second} },
			[]string{"failsafe_mode=true", "synchronous_mode=quorum"},
		},
		"two servers": {2, func(p *election.Policy) { p.Sync.Strict = false }, nil},
		"two asynchronous servers": {
			2, func(p *election.Policy) { p.Sync = election.SyncPolicy{} }, []string{"synchronous_mode=quorum"},
		},
		"standby cluster": {3, func(p *election.Policy) {
			p.StandbyCluster = true
			p.Sync = election.SyncPolicy{}
		}, nil},
	} {
		leader := &election.View{LeaderLease: election.LeaderLease{Revision: 1}, Policy: election.Policy{
			TTL: 30 * time.Second, FailsafeMode: true, Sync: election.SyncPolicy{Mode: election.SyncQuorum, Strict: true},
		}}
		c.change(&leader.Policy)
		e := &examination{scope: "x", members: slices.Repeat([]*Facts{{View: leader}}, c.members)}
		e.checkDefaults()
		var got []string
		for _, f := range e.findings {
			got = append(got, strings.TrimPrefix(f.Remedy, "pghactl edit-config x -s "))
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestCheckDefaults_NoStrictModeWithoutSpareStandby(t *testing.T) {
	leader := &election.View{LeaderLease: election.LeaderLease{Revision: 1}, Policy: election.Policy{
		TTL: 30 * time.Second, FailsafeMode: true, Sync: election.SyncPolicy{Mode: election.SyncQuorum},
	}}
	for _, tags := range []election.Tags{{NoSync: true}, {NoStream: true}} {
		tagged := &election.View{}
		tagged.Self.Tags = tags
		e := &examination{members: []*Facts{{View: leader}, {View: &election.View{}}, {View: tagged}}}
		if e.checkDefaults(); len(e.findings) > 0 {
			t.Errorf("with the tags %+v: got %+v", tags, e.findings)
		}
	}
}
