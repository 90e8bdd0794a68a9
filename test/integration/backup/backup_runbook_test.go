//go:build integration && backups

package backup

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

const runbookPage = "how-to/disaster-recovery.md"

// codeBlocks returns the code blocks of one language in a section of a page below docs.
func codeBlocks(t *testing.T, page, section, language string) (blocks []string) {
	t.Helper()
	text, err := os.ReadFile("../../../docs/" + page)
	if err != nil {
		t.Fatal(err)
	}
	_, body, _ := strings.Cut(string(text), "\n## "+section+"\n")
	body, _, _ = strings.Cut(body, "\n## ")
	for _, m := range regexp.MustCompile("(?s)```"+language+"\n(.*?)```").FindAllStringSubmatch(body, -1) {
		blocks = append(blocks, m[1])
	}
	if len(blocks) == 0 {
		t.Fatalf("%s has no %s block in the section %q", page, language, section)
	}
	return blocks
}

// runbook runs the commands of one section in order. The test fails if it leaves any of them out.
type runbook struct {
	t      *testing.T
	blocks []string
}

func newRunbook(t *testing.T, section string) *runbook {
	r := &runbook{t, codeBlocks(t, runbookPage, section, "sh")}
	t.Cleanup(func() {
		if !t.Failed() && len(r.blocks) > 0 {
			t.Errorf("%s: these commands were not run: %q", section, r.blocks)
		}
	})
	return r
}

// next runs the next block. The harness takes the place of systemd, and starts the units of hosts.
func (r *runbook) next(s *harness.Scenario, hosts ...*cluster.Member) {
	r.t.Helper()
	if len(r.blocks) == 0 {
		r.t.Fatal("the runbook has no more commands")
	}
	block := r.blocks[0]
	r.blocks = r.blocks[1:]
	for line := range strings.Lines(block) {
		switch words := strings.Fields(line); {
		case words[0] == "pghactl":
			out, err := s.Pghactl(words[1:]...)
			r.t.Logf("$ %s%s", line, out)
			s.Must(err)
		case line == "systemctl enable --now pgha-agent\n" && len(hosts) > 0:
			for _, m := range hosts {
				s.Must(m.PowerOn(s.Ctx))
			}
		default:
			r.t.Fatalf("unexpected command in the runbook: %s", line)
		}
	}
}

// withRunbookConfig returns a function that adds the YAML of a section to a member's file.
func withRunbookConfig(t *testing.T, page, section string) func(map[string]any) {
	var patch map[string]any
	if err := yaml.Unmarshal([]byte(codeBlocks(t, page, section, "yaml")[0]), &patch); err != nil {
		t.Fatal(err)
	}
	return func(file map[string]any) { config.MergePatch(file, patch) }
}

// waitRows waits for a healthy cluster whose primary has the given number of rows.
func waitRows(s *harness.Scenario, rows int) *cluster.Member {
	s.Helper()
	primary, err := s.WaitHealthy(s.Ctx, len(s.Members)-1, harness.BackupTimeout)
	s.Must(err)
	if got := s.SQL(primary, "SELECT count(*) FROM orders"); got != fmt.Sprint(rows) {
		s.Fatalf("%s has %s rows, want %d", primary.Name, got, rows)
	}
	return primary
}

// addArchivedRows adds 100 rows and waits until they are archived.
func addArchivedRows(s *harness.Scenario, primary *cluster.Member) {
	s.Helper()
	s.SQL(primary, "CREATE TABLE IF NOT EXISTS orders (id int)")
	s.SQL(primary, "INSERT INTO orders SELECT generate_series(1, 100)")
	s.ArchiveNow(primary)
}

// newRunbookScenario starts the cluster of the runbook, with a leader a and a backup that is older than 100 rows.
func newRunbookScenario(t *testing.T, names ...string) *harness.BackupScenario {
	s := harness.NewBackupScenario(t, cluster.Options{Scope: "main", Names: names}, nil)
	if a := s.Member("a"); s.WaitStable() != a {
		_, err := s.Pghactl("switchover", "--candidate", "a", "--force")
		s.Must(err)
	}
	s.WaitBackups(1)
	addArchivedRows(s.Scenario, s.WaitStable())
	return s
}

func TestBackup_RunbookMemberAndNode(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s := newRunbookScenario(t)
	a, b := s.Member("a"), s.Member("b")

	s.SQL(a, "CHECKPOINT")
	file := b.DataDir() + "/" + s.SQL(a, "SELECT pg_relation_filepath('pg_proc')")
	s.Must(os.Remove(file))
	s.CtlSucceeds("reinit", "b", "--force", "--wait")
	s.WaitStable()
	waitRows(s.Scenario, 100)
	if _, err := os.Stat(file); err != nil {
		t.Fatal(err)
	}

	node := newRunbook(t, "A host is lost")
	s.Wipe(a)
	primary, err := s.WaitPrimary(s.Ctx, harness.RecoveryTimeout, a)
	s.Must(err)
	node.next(s.Scenario)
	addArchivedRows(s.Scenario, primary)
	s.Must(a.PowerOn(s.Ctx))
	waitRows(s.Scenario, 200)
	s.WaitStable() // a joins the synchronous set a moment after it streams
	s.CtlSucceeds("switchover", "--candidate", "a", "--force")
	if primary := waitRows(s.Scenario, 200); primary != a {
		t.Errorf("the primary is %s", primary.Name)
	}
}

func TestBackup_RunbookCluster(t *testing.T) {
	t.Parallel()
	const section = "All data is lost"
	s := newRunbookScenario(t)
	r := newRunbook(t, section)
	for _, m := range slices.Backward(s.Members) {
		s.Wipe(m)
		s.Must(m.Reconfigure(withRunbookConfig(t, runbookPage, section)))
	}
	s.Must(s.Etcd.Restore(s.Ctx)) // the store has survived
	waitNoMembers(s.Scenario)
	r.next(s.Scenario)
	r.next(s.Scenario, s.Members...)
	primary := waitRows(s.Scenario, 100)
	r.next(s.Scenario)
	s.WaitBackups(2)
	addArchivedRows(s.Scenario, primary)
}

func TestBackup_RunbookRegion(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	const section = "A region is lost"
	near := newRunbookScenario(t, harness.OnlyPrimary()...)
	r := newRunbook(t, section)
	change := withRunbookConfig(t, "how-to/standby-cluster.md", "Follow the backups")
	o := cluster.Options{
		Scope: "main", Names: []string{"x", "y", "z"}, DCS: near.Options.DCS, Idle: true, BackupWorker: true,
		Config: func(_ string, file map[string]any) { change(file) },
	}
	far := harness.New(t, o)
	far.Must(far.StartAll())
	replayed := func(rows string) {
		for _, m := range far.Members {
			waitValue(far, m, "SELECT count(*) FROM orders", rows)
		}
	}
	replayed("100")
	addArchivedRows(near.Scenario, near.Member("a"))
	replayed("200")
	near.Must(near.Member("a").Crash(near.Ctx))

	r.next(far)
	primary := waitRows(far, 200)
	far.WaitBackups(2)
	addArchivedRows(far, primary)
}

// waitNoMembers waits until the leases of all members have expired.
func waitNoMembers(s *harness.Scenario) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the leases to expire", func(ctx context.Context) (bool, string) {
		values, err := s.Values(ctx)
		for key := range values {
			if key == "leader" || strings.HasPrefix(key, "members/") {
				return false, key
			}
		}
		return err == nil, fmt.Sprint(err)
	}))
}
