package postgres

import (
	"fmt"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

func TestObserve_CountsLoweredSynchronousCommit(t *testing.T) {
	t.Parallel()
	n := newPrimary(t, "n")
	steps := []struct {
		sql  string
		want int
	}{
		{"ALTER ROLE ALL SET synchronous_commit = 'remote_apply'", 0},
		{"ALTER DATABASE postgres SET synchronous_commit = off", 1},
		{"CREATE ROLE hasty", 1},
		{"ALTER ROLE hasty SET synchronous_commit = 'local'", 2},
		{"ALTER ROLE hasty SET synchronous_commit = 'on'", 1},
	}
	for i, st := range steps {
		n.sql("SET synchronous_commit = off; " + st.sql)
		if o := n.observe(); o.Lowered != 0 {
			t.Errorf("Lowered = %d without synchronous standbys", o.Lowered)
		}
		n.sql("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (absent)'")
		n.pm.Reload()
		pgtest.Wait(t, fmt.Sprint("step ", i), func() (bool, string) {
			n.Status.readUserSettings(t.Context())
			o := n.observe()
			// The observing session keeps the database's value from when it connected.
			return o.SyncNames != "" && o.Lowered == st.want, fmt.Sprintf("%q %d", o.SyncNames, o.Lowered)
		})
		n.sql("ALTER SYSTEM RESET synchronous_standby_names")
		n.pm.Reload()
		pgtest.Wait(t, "the setting is empty",
			func() (bool, string) { o := n.observe(); return o.SyncNames == "", o.SyncNames })
	}
}
