package repo

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/base/pgstate"
)

// ownedCatalog returns a catalog with the timelines in parents, and a backup for each "TIMELINE/ID/TIMELINES".
func ownedCatalog(parents map[pgstate.Timeline][]pgstate.Timeline, backups ...string) Catalog {
	c := Catalog{Histories: map[pgstate.Timeline]History{}, Segments: []Segment{{Timeline: 1}}}
	for tl, ancestors := range parents {
		h := pgstate.History{{Timeline: tl - 1, Switch: 1}} // a reserved number
		if ancestors != nil {
			h = nil
		}
		for _, a := range ancestors {
			h = append(h, pgstate.HistoryEntry{Timeline: a, Switch: pgstate.LSN(a) << 24})
		}
		c.Histories[tl] = History{Ancestors: h}
	}
	for _, text := range backups {
		f := strings.Split(text, "/")
		c.Backups = append(c.Backups, backupapi.Backup{
			Name: text, Timeline: pgstate.Timeline(f[0][0] - '0'),
			Annotations: map[string]string{OwnerAnnotation: f[1], TimelinesAnnotation: f[2]},
		})
	}
	return c
}

func TestCatalog_OwnerTimeline(t *testing.T) {
	type tree = map[pgstate.Timeline][]pgstate.Timeline
	siblings, child := tree{2: {1}, 3: nil, 4: {1}}, tree{2: {1}, 3: nil, 4: {1, 2}}
	for name, tt := range map[string]struct {
		c    Catalog
		want string
	}{
		"no owner":                           {ownedCatalog(siblings, "1//"), "4 []"},
		"one cluster that restored itself":   {ownedCatalog(siblings, "1/a/", "2/a/"), "4 []"},
		"the old hosts failed over":          {ownedCatalog(siblings, "1/b/2"), "2 [4]"},
		"the same, without a record":         {ownedCatalog(siblings, "1/a/", "2/b/"), "2 [4]"},
		"the record precedes a backup":       {ownedCatalog(siblings, "1/b/2", "2/b/"), "2 [4]"},
		"the new owner failed over":          {ownedCatalog(child, "1/b/2"), "4 []"},
		"the old hosts followed the owner":   {ownedCatalog(child, "1/a/", "2/b/2 4"), "2 [4]"},
		"and failed over again":              {ownedCatalog(tree{2: {1}, 3: {1, 2}, 4: {1, 2, 3}}, "2/b/0 3"), "2 [3 4]"},
		"restored to before the takeover":    {ownedCatalog(siblings, "1/a/", "2/b/", "4/b/"), "4 []"},
		"the record of a former owner":       {ownedCatalog(child, "2/a/0 4", "4/b/"), "4 []"},
		"the new owner has archived nothing": {ownedCatalog(nil, "1/b/2"), "1 []"},
		"a damaged record":                   {ownedCatalog(child, "2/b/2 x"), "4 []"},
	} {
		if got := fmt.Sprint(tt.c.OwnerTimeline(), tt.c.ForeignTimelines()); got != tt.want {
			t.Errorf("%s: got %s, want %s", name, got, tt.want)
		}
	}
}

func TestCatalog_OwnerOn(t *testing.T) {
	tree := map[pgstate.Timeline][]pgstate.Timeline{2: {1}, 3: nil, 4: {1, 2}, 5: {1}}
	for _, tt := range []struct {
		record string
		tl     pgstate.Timeline
		want   string
	}{{"", 5, "0"}, {"", 2, "0 4 5"}, {"2", 2, "2 4 5"}, {"2 4 5", 4, "2 5"}, {"2 4", 5, "5 4"}} {
		if got := ownedCatalog(tree, "1/b/"+tt.record).OwnerOn(tt.tl).Annotations()[TimelinesAnnotation]; got != tt.want {
			t.Errorf("record %q on timeline %d: got %q, want %q", tt.record, tt.tl, got, tt.want)
		}
	}
}

func TestOwner_LedOnKeepsDiscardedTimelines(t *testing.T) {
	var o Owner
	for _, step := range []struct {
		tl        pgstate.Timeline
		ancestors pgstate.History
		want      string
	}{
		{1, nil, "1"},
		{2, pgstate.History{{Timeline: 1}}, "2"},
		{2, pgstate.History{{Timeline: 1}}, "2"},
		{3, pgstate.History{{Timeline: 1}}, "2 3"},
		{4, pgstate.History{{Timeline: 1}, {Timeline: 3}}, "2 4"},
	} {
		if o = o.LedOn(step.tl, step.ancestors); o.Annotations()[LedAnnotation] != step.want {
			t.Errorf("on timeline %d: got %v, want %s", step.tl, o.Led, step.want)
		}
	}
	for tl := range pgstate.Timeline(2 * maxLed) {
		o = o.LedOn(5+tl, nil)
	}
	if len(o.Led) != maxLed || o.Led[maxLed-1] != 4+2*maxLed {
		t.Errorf("got %v, want the last %d timelines", o.Led, maxLed)
	}
}
