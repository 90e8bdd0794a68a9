package postgres

import (
	"slices"
	"testing"
)

func TestSynchronizeSubscriptions(t *testing.T) {
	t.Parallel()
	n := newPrimary(t, "a")
	const create = ` CONNECTION 'host=/nonexistent' PUBLICATION p WITH (connect = false`
	n.sql(`CREATE SUBSCRIPTION "My feed"` + create + ")")
	n.sql("CREATE SUBSCRIPTION fast" + create + ", synchronous_commit = local)")
	n.sql("ALTER DATABASE postgres SET default_transaction_read_only = on")
	for _, want := range [][]string{{"postgres.My feed"}, nil} {
		if got, err := n.Status.SynchronizeSubscriptions(t.Context()); err != nil || !slices.Equal(got, want) {
			t.Errorf("changed %q, %v, want %q", got, err, want)
		}
	}
	if got := n.sql("SELECT string_agg(subsynccommit, ' ' ORDER BY oid) FROM pg_subscription"); got != "on local" {
		t.Errorf("synchronous_commit is %q, want on and local", got)
	}
}
