package agentcmd

import (
	"testing"

	"github.com/pgha/pgha/internal/command/clidoc"
)

//go:generate env PGHA_WRITE_REFERENCE=1 go test -count=1 -run ^TestReference_ .

func TestReference_MatchesHelp(t *testing.T) {
	if err := clidoc.Sync(newCommand(), "../../.."); err != nil {
		t.Error(err)
	}
}
