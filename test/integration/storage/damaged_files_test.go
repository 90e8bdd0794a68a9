//go:build integration

package storage

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

func TestList_ReportsChangedFiles(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	s.Step("a damaged database of etcd", func(s *harness.Scenario) {
		e := s.Etcd.Members[2]
		s.Must(e.Kill(s.Ctx))
		s.Must(os.Truncate(filepath.Join(e.DataDir(), "member", "snap", "db"), int64(2*os.Getpagesize())))
		s.Must(s.Members[2].PowerOnEtcd())
		s.WaitOutput("[etcd_data_damaged]", "list")
		out := s.CtlSucceeds("list")
		s.Log(out)
		remedy := regexp.MustCompile(`run on c: (mv .*\.damaged')`).FindStringSubmatch(strings.Join(strings.Fields(out), " "))
		if remedy == nil || strings.Count(out, "WARNING") != 1 {
			s.Fatal("want one incident, with a command")
		}
		s.Must(exec.CommandContext(s.Ctx, "sh", "-c", remedy[1]).Run())
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "three voters", func(ctx context.Context) (bool, string) {
			err := s.Etcd.CheckVoters(ctx)
			out, _ := s.Pghactl("list")
			return err == nil && !strings.Contains(out, "WARNING"), fmt.Sprint(out, err)
		}))
	})
	s.Step("an edit of pg_hba.conf", func(s *harness.Scenario) {
		m := s.WaitStable()
		const rule = "host all intern all reject\n"
		path := filepath.Join(m.DataDir(), "pg_hba.conf")
		text, err := os.ReadFile(path)
		s.Must(err)
		s.Must(os.WriteFile(path, append(text, rule...), 0o600))
		s.WaitOutput(fmt.Sprintf("the settings lack line %d [hba_edited]", strings.Count(string(text), "\n")+1), "list")
		s.Log(s.CtlSucceeds("list"))
		if out := s.CtlSucceeds("switchover", "--force"); !strings.Contains(strings.Join(strings.Fields(out), " "), "lacks this edit") {
			s.Errorf("the switchover did not warn:\n%s", out)
		}
		s.WaitOutput("[hba_edit_discarded]", "list")
		s.WaitStable()
		out := s.CtlSucceeds("list")
		s.Log(out)
		kept, err := os.ReadFile(filepath.Join(m.StateDir(), "pg_hba.conf.replaced"))
		if !strings.HasSuffix(string(kept), rule) || strings.Contains(out, "[hba_edited]") {
			s.Errorf("the copy has %q, %v", kept, err)
		}
	})
}
