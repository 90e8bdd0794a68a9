package server

import (
	"testing"

	"github.com/pgha/pgha/internal/postgres"
)

func TestSuspectsGap_UnlessThisServerArchivedTheWAL(t *testing.T) {
	for name, tc := range map[string]struct {
		before archivePosition
		want   bool
	}{
		"never led":                       {archivePosition{}, true},
		"has followed another primary":    {archivePosition{timeline: 2}, true},
		"returns after a failed handover": {archivePosition{timeline: 3}, false},
		"never had the WAL":               {archivePosition{timeline: 3, inherited: postgres.Inherited{From: 32}}, true},
	} {
		if got := tc.before.suspectsGap(3, 16, 32); got != tc.want {
			t.Errorf("%s: got %t, want %t", name, got, tc.want)
		}
	}
}
