package ownership

import (
	"errors"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/storedformat"
	"github.com/pgha/pgha/test/samples"
)

func TestSamples_OpenWhole(t *testing.T) {
	samples.Key(t, Key)
	samples.Key(t, coveredRecoveryKey)
	samples.JSON[saved](t, samples.State, savedFile)
	samples.Backup.Each(t, "pgbackrest-info", func(t *testing.T, s samples.Sample) {
		c, err := parseInfo(s.Data)
		if err != nil || c.Owner == "" || !strings.Contains(string(s.Data), `"pgha-cluster-id":"`+c.Owner+`"`) {
			t.Errorf("got owner %q, error %v", c.Owner, err)
		}
		newer := strings.ReplaceAll(string(s.Data), `"pgha-member":`, `"pgha-format":"99","pgha-member":`)
		if _, err := parseInfo([]byte(newer)); !errors.As(err, new(*storedformat.Error)) {
			t.Errorf("a newer format was not refused: %v", err)
		}
	})
}
