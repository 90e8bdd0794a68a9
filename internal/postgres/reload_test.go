package postgres

import (
	"context"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// checkWithholdWAL makes a running server reject and then accept replication connections. WriteConfig must not change
// that state.
func (n *node) checkWithholdWAL(spec ConfigSpec) {
	n.t.Helper()
	for _, keep := range []bool{true, false} {
		if changed, err := n.Config.WithholdWAL(keep); err != nil || !changed || n.Config.WithholdsWAL() != keep {
			n.t.Fatalf("withhold %t: changed %t, %v", keep, changed, err)
		}
		if ch := n.configure(spec); ch.Files || n.Config.WithholdsWAL() != keep {
			n.t.Errorf("withhold %t: the next WriteConfig changed %v", keep, ch.Written)
		}
		n.pm.Reload()
		pgtest.Wait(n.t, fmt.Sprintf("receivers to be refused: %t", keep), func() (bool, string) {
			_, err := n.Sources.IdentifySource(n.t.Context(), n.source())
			return err != nil && strings.Contains(err.Error(), "rejects replication connection") == keep ||
				err == nil && !keep, fmt.Sprint(err)
		})
		ctx, cancel := context.WithTimeout(n.t.Context(), map[bool]time.Duration{true: time.Second, false: time.Minute}[keep])
		n.Sources.WaitAdmitted(ctx, n.source())
		if deadline, _ := ctx.Deadline(); time.Now().Before(deadline) == keep {
			n.t.Errorf("withhold %t: WaitAdmitted returned %s before its deadline", keep, time.Until(deadline))
		}
		cancel()
	}
	own, err := os.ReadFile(n.hbaFile())
	if err != nil {
		n.t.Fatal(err)
	}
	const operators = "host all all all reject\n"
	if err := os.WriteFile(n.hbaFile(), []byte(operators), 0o600); err != nil {
		n.t.Fatal(err)
	}
	if changed, err := n.Config.WithholdWAL(true); changed || err != nil {
		n.t.Errorf("a user-managed pg_hba.conf was changed: %v", err)
	}
	if err := os.WriteFile(n.hbaFile(), own, 0o600); err != nil {
		n.t.Fatal(err)
	}
}
