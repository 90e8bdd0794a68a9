package ctlcmd

import (
	"testing"

	"github.com/pgha/pgha/internal/command/clidoc"
)

//go:generate env PGHA_WRITE_REFERENCE=1 go test -count=1 -run ^TestReference_MatchesHelp .

func TestReference_MatchesHelp(t *testing.T) {
	if err := clidoc.Sync(newRootCmd(osEnv()), "../../.."); err != nil {
		t.Error(err)
	}
}
