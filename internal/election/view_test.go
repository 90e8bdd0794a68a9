package election

import (
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
)

func TestLocalAfter_CarriesOverState(t *testing.T) {
	const at = 10 * time.Second
	running := Local{At: 5, Since: 3, Server: ServerRunning, Role: pgstate.RoleStandby}
	streamed := running
	streamed.Streaming = true
	compared := running
	compared.Divergence, compared.DivergenceFor, compared.LostBytes = DivergenceRewind, 7, 99
	for _, r := range []struct {
		name         string
		before, next Local
		followedAt   Instant
		want         Local
	}{
		{
			name: "an unchanged state keeps its start time", before: running, next: Local{Server: ServerRunning},
			want: Local{At: at, Since: 3, Server: ServerRunning},
		},
		{
			name: "a new state starts now", before: running, next: Local{Server: ServerDying},
			want: Local{At: at, Since: at, Server: ServerDying},
		},
		{
			name: "the end of streaming is recorded", before: streamed, next: Local{Server: ServerRunning},
			want: Local{At: at, Since: 3, Server: ServerRunning, StreamingLostAt: at},
		},
		{
			name: "a new upstream restarts the streaming grace period", before: running,
			next:       Local{Server: ServerRunning},
			followedAt: 8, want: Local{At: at, Since: 3, Server: ServerRunning, StreamingLostAt: 8},
		},
		{
			name: "a comparison result is kept", before: compared, next: Local{Server: ServerRunning},
			want: Local{At: at, Since: 3, Server: ServerRunning, Divergence: DivergenceRewind, DivergenceFor: 7, LostBytes: 99},
		},
		{
			name: "streaming supersedes the comparison", before: compared,
			next: Local{Server: ServerRunning, Streaming: true},
			want: Local{At: at, Since: 3, Server: ServerRunning, Streaming: true, DivergenceFor: 7, LostBytes: 99},
		},
	} {
		r.next.After(&r.before, at, r.followedAt, true)
		if r.next.At != r.want.At || r.next.Since != r.want.Since || r.next.StreamingLostAt != r.want.StreamingLostAt ||
			r.next.Divergence != r.want.Divergence || r.next.DivergenceFor != r.want.DivergenceFor ||
			r.next.LostBytes != r.want.LostBytes {
			t.Errorf("%s:\n got %+v\nwant %+v", r.name, r.next, r.want)
		}
	}
}

func TestLocalAfter_RecordsPromotionWithoutLeader(t *testing.T) {
	standby, primary := Local{Server: ServerRunning, Role: pgstate.RoleStandby}, Local{Server: ServerRunning, Role: pgstate.RolePrimary}
	l := standby
	for i, step := range []struct {
		next Local
		led  bool
		want bool
	}{{primary, true, false}, {primary, false, false}, {standby, false, false}, {primary, false, true}, {primary, false, true}, {primary, true, false}, {primary, false, false}} {
		step.next.After(&l, Instant(i), 0, step.led)
		if l = step.next; l.PromotedWithoutLeader != step.want {
			t.Errorf("step %d: %t", i, l.PromotedWithoutLeader)
		}
	}
}

func TestLocalDiffers(t *testing.T) {
	observe := func(change func(*Local)) Local {
		l := Local{
			Server: ServerRunning, Role: pgstate.RolePrimary, LSN: 100,
			Walsenders: []Walsender{{Name: "b", State: "streaming", LSN: 50}},
			Sync:       pgstate.LocalSync{Known: true, Applied: true, Barrier: 80, Setting: pgstate.SyncSetting{Wait: 1, Names: []string{"b"}}},
		}
		if change != nil {
			change(&l)
		}
		return l
	}
	for _, r := range []struct {
		name   string
		change func(*Local)
		want   bool
	}{
		{"a position", func(l *Local) { l.LSN, l.At = 200, 9 }, false},
		{"the first position", func(l *Local) { l.LSN = 0 }, true},
		{"a standby's position", func(l *Local) { l.Walsenders[0].LSN = 60 }, false},
		{"a standby beyond the barrier", func(l *Local) { l.Walsenders[0].LSN = 80 }, true},
		{"a standby that stopped streaming", func(l *Local) { l.Walsenders[0].State = "catchup" }, true},
		{"a setting that is not applied", func(l *Local) { l.Sync.Applied = false }, true},
		{"a freeze", func(l *Local) { l.Freeze.Recorded = true }, true},
		{"a role", func(l *Local) { l.Role = pgstate.RoleStandby }, true},
	} {
		before, next := observe(nil), observe(r.change)
		if got := next.Differs(&before); got != r.want {
			t.Errorf("%s: differs %t, want %t", r.name, got, r.want)
		}
	}
}

func TestLocalSettling(t *testing.T) {
	for _, r := range []struct {
		name             string
		local            Local
		led, fromArchive bool
		want             bool
	}{
		{name: "a steady leader", local: Local{Server: ServerRunning, Role: pgstate.RolePrimary}, led: true},
		{name: "no leader", local: Local{Server: ServerRunning, Role: pgstate.RolePrimary}, want: true},
		{name: "a standby that streams", local: Local{Server: ServerRunning, Role: pgstate.RoleStandby, Streaming: true}, led: true},
		{name: "a standby that is not streaming yet", local: Local{Server: ServerRunning, Role: pgstate.RoleStandby}, led: true, want: true},
		{
			name: "a standby that streams and has not caught up", led: true, want: true,
			local: Local{Server: ServerRunning, Role: pgstate.RoleStandby, Streaming: true, Restarted: true},
		},
		{name: "a standby that never streams", local: Local{Server: ServerRunning, Role: pgstate.RoleStandby}, led: true, fromArchive: true},
		{name: "an unresponsive server", local: Local{Server: ServerUnresponsive}, led: true, want: true},
		{name: "a stopped server", local: Local{Server: ServerDown}, led: true},
	} {
		if got := r.local.Settling(r.led, r.fromArchive); got != r.want {
			t.Errorf("%s: %t, want %t", r.name, got, r.want)
		}
	}
	l := Local{
		Walsenders: []Walsender{{Name: "b", State: "streaming", LSN: 50}},
		Sync:       pgstate.LocalSync{Known: true, Applied: true, Barrier: 80, Setting: pgstate.SyncSetting{Wait: 1, Names: []string{"b"}}},
	}
	if !l.SyncSettling() {
		t.Error("not settling although a standby is approaching the barrier")
	}
	if l.Walsenders = nil; l.SyncSettling() {
		t.Error("settling although there is no standby")
	}
}
