//go:build integration

package integration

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
)

func TestList_ReportsChangedFiles(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	s.step("a damaged database of etcd", func(s *scenario) {
		e := s.Etcd.Members[2]
		s.must(e.Kill(s.ctx))
		s.must(os.Truncate(filepath.Join(e.DataDir(), "member", "snap", "db"), int64(2*os.Getpagesize())))
		s.must(s.Members[2].PowerOnEtcd())
		s.waitOutput("[etcd_data_damaged]", "list")
		out := s.ctlSucceeds("list")
		s.Log(out)
		remedy := regexp.MustCompile(`run on c: (mv .*\.damaged')`).FindStringSubmatch(strings.Join(strings.Fields(out), " "))
		if remedy == nil || strings.Count(out, "WARNING") != 1 {
			s.Fatal("want one incident, with a command")
		}
		s.must(exec.CommandContext(s.ctx, "sh", "-c", remedy[1]).Run())
		s.must(s.WaitFor(s.ctx, recoveryTimeout, "three voters", func(ctx context.Context) (bool, string) {
			err := s.Etcd.CheckVoters(ctx)
			out, _ := s.Pghactl("list")
			return err == nil && !strings.Contains(out, "WARNING"), fmt.Sprint(out, err)
		}))
	})
	s.step("an edit of pg_hba.conf", func(s *scenario) {
		m := s.waitStable()
		const rule = "host all intern all reject\n"
		path := filepath.Join(m.DataDir(), "pg_hba.conf")
		text, err := os.ReadFile(path)
		s.must(err)
		s.must(os.WriteFile(path, append(text, rule...), 0o600))
		s.waitOutput(fmt.Sprintf("the settings lack line %d [hba_edited]", strings.Count(string(text), "\n")+1), "list")
		s.Log(s.ctlSucceeds("list"))
		if out := s.ctlSucceeds("switchover", "--force"); !strings.Contains(strings.Join(strings.Fields(out), " "), "lacks this edit") {
			s.Errorf("the switchover did not warn:\n%s", out)
		}
		s.waitOutput("[hba_edit_discarded]", "list")
		s.waitStable()
		out := s.ctlSucceeds("list")
		s.Log(out)
		kept, err := os.ReadFile(filepath.Join(m.StateDir(), "pg_hba.conf.replaced"))
		if !strings.HasSuffix(string(kept), rule) || strings.Contains(out, "[hba_edited]") {
			s.Errorf("the copy has %q, %v", kept, err)
		}
	})
}
