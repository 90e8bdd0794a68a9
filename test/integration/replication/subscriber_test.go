//go:build integration

package replication

import (
	"testing"

	"github.com/pgha/pgha/test/integration/harness"
)

func TestSubscriber_SurvivesLeaderChanges(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	harness.New(t, harness.LogicalOptions(t)).CheckLogicalConsumers(false)
}
