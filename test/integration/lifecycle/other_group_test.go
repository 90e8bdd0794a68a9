//go:build integration

package lifecycle

import (
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// An unprivileged fencer cannot find the processes of a server that another manager started with another group.
func TestAdoption_RefusesServerThatCannotBeFenced(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{Names: []string{"a"}}) // only one server is involved
	m := s.Members[0]
	s.Must(m.Stop(s.Ctx))
	pgCtl := func(args ...string) error {
		cmd := exec.Command(filepath.Join(s.Options.PostgresBin, "pg_ctl"), append(args, "-D", m.DataDir())...)
		const nogroup = 65534
		cmd.Dir, cmd.SysProcAttr = "/", &syscall.SysProcAttr{
			Credential: &syscall.Credential{Uid: pgtest.Credential(t).Uid, Gid: nogroup},
		}
		return cmd.Run()
	}
	s.Must(pgCtl("start", "-l", filepath.Join(m.StateDir(), "manual.log")))
	t.Cleanup(func() { _ = pgCtl("stop", "-m", "immediate") }) // it fails if the server has been stopped below

	s.MarkLogs()
	s.Must(m.Start())
	s.Must(s.WaitLog(s.Ctx, m, harness.ShortTimeout, "could not inspect the running PostgreSQL"))
	s.Must(pgCtl("stop"))
}
