package repo

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/pgstate"
)

// led stores a record with the newest backup, as the leader does.
func (b *builder) led(timelines ...pgstate.Timeline) *builder {
	b.Backups[len(b.Backups)-1].Annotations = Owner{ID: "a", Led: timelines}.Annotations()
	return b
}

func TestSelect_UnconfirmedTimeline(t *testing.T) {
	// A standby was promoted in minute 8, while the primary continued until minute 10.
	beside := func() *builder { return simple().fork(2, 1, 8.5, 8).wal(2, 8, 9, 9) }
	// The primary had archived its last segment when timeline 2 began within it.
	after := func() *builder { return simple().fork(2, 1, 10.5, 11).wal(2, 10, 11, 12) }
	continued := func() *builder { return simple().fork(2, 1, 11.5, 11).wal(2, 11, 11, 12) }
	failedOverLater := beside().wal(1, 11, 11, 11).fork(3, 1, 12.5, 12).wal(3, 12, 13, 13)
	for name, tt := range map[string]struct {
		c      *builder
		target Target
		want   string
	}{
		"beside the primary":        {beside().led(1), Target{}, "1 or 2"},
		"after the primary":         {after().led(1), Target{}, "1 or 2"},
		"restored by hand":          {restored().led(1), Target{}, "1 or 2"},
		"only a history file":       {simple().fork(2, 1, 8.5, 11).led(1), Target{}, "1 or 2"},
		"promoted twice":            {after().fork(3, 2, 12, 14).wal(3, 12, 12, 15).led(1), Target{}, "1 or 3"},
		"sibling of the leader's":   {after().fork(3, 1, 11, 14).wal(3, 11, 11, 15).led(2), Target{}, "2 or 3"},
		"by the name of a backup":   {beside().led(1), Target{Backup: "A"}, "1 or 2"},
		"time after the fork":       {beside().led(1), Target{Time: at(9)}, "1 or 2"},
		"time before the fork":      {beside().led(1), Target{Time: at(5)}, "1"},
		"time before a failover":    {failedOverLater.led(3), Target{Time: at(9)}, "1 or 2"},
		"end after that failover":   {failedOverLater, Target{}, "3"},
		"the parent is chosen":      {beside().led(1), Target{Timeline: 1}, "1"},
		"the child is chosen":       {beside().led(1), Target{Timeline: 2}, "2"},
		"recorded by its leader":    {beside().led(2), Target{}, "2"},
		"confirmed by a backup":     {after().backup("C", 2, 11.1, 11.5, 13).led(1), Target{}, "2"},
		"recorded and discarded":    {beside().fork(3, 1, 11, 20).wal(3, 11, 11, 21).led(2, 3), Target{Time: at(9)}, "2"},
		"seen by the leader":        {&builder{beside().led(1).OwnedOn(1)}, Target{}, "1, another cluster"},
		"nothing is discarded":      {continued().led(1), Target{}, "2, no leader has confirmed timeline 2"},
		"failover without a record": {after(), Target{}, "2"},
		"restore without a record":  {restored(), Target{}, "2"},
		"two writers and no record": {beside(), Target{}, "1 or 2"},
	} {
		s, err := tt.c.Select(tt.target, at(100))
		got := strings.Join(append([]string{fmt.Sprint(s.Timeline)}, s.Warnings()...), ", ")
		if fork, ok := errors.AsType[*ForkError](err); ok {
			got = fmt.Sprint(fork.Rival, " or ", fork.Unconfirmed)
		} else if err != nil {
			got = err.Error()
		}
		if got != tt.want && !(strings.Contains(tt.want, ",") && strings.HasPrefix(got, tt.want)) {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
