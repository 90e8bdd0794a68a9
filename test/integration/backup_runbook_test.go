//go:build integration && backups

package integration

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
)

const runbookPage = "how-to/disaster-recovery.md"

// codeBlocks returns the code blocks of one language in a section of a page below docs.
func codeBlocks(t *testing.T, page, section, language string) (blocks []string) {
	t.Helper()
	text, err := os.ReadFile("../../docs/" + page)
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
func (r *runbook) next(s *scenario, hosts ...*cluster.Member) {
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
			s.must(err)
		case line == "systemctl enable --now pgha-agent\n" && len(hosts) > 0:
			for _, m := range hosts {
				s.must(m.PowerOn(s.ctx))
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
func (s *scenario) waitRows(rows int) *cluster.Member {
	s.Helper()
	primary, err := s.WaitHealthy(s.ctx, len(s.Members)-1, backupTimeout)
	s.must(err)
	if got := s.sql(primary, "SELECT count(*) FROM orders"); got != fmt.Sprint(rows) {
		s.Fatalf("%s has %s rows, want %d", primary.Name, got, rows)
	}
	return primary
}

// addArchivedRows adds 100 rows and waits until they are archived.
func (s *scenario) addArchivedRows(primary *cluster.Member) {
	s.Helper()
	s.sql(primary, "CREATE TABLE IF NOT EXISTS orders (id int)")
	s.sql(primary, "INSERT INTO orders SELECT generate_series(1, 100)")
	s.archiveNow(primary)
}

// newRunbookScenario starts the cluster of the runbook, with a leader a and a backup that is older than 100 rows.
func newRunbookScenario(t *testing.T, names ...string) *backupScenario {
	s := newBackupScenario(t, cluster.Options{Scope: "main", Names: names}, nil)
	if a := s.Member("a"); s.waitStable() != a {
		_, err := s.Pghactl("switchover", "--candidate", "a", "--force")
		s.must(err)
	}
	s.waitBackups(1)
	s.addArchivedRows(s.waitStable())
	return s
}

func TestBackup_RunbookMemberAndNode(t *testing.T) {
	t.Parallel()
	s := newRunbookScenario(t)
	a, b := s.Member("a"), s.Member("b")

	s.sql(a, "CHECKPOINT")
	file := b.DataDir() + "/" + s.sql(a, "SELECT pg_relation_filepath('pg_proc')")
	s.must(os.Remove(file))
	s.ctlSucceeds("reinit", "b", "--force", "--wait")
	s.waitStable()
	s.waitRows(100)
	if _, err := os.Stat(file); err != nil {
		t.Fatal(err)
	}

	node := newRunbook(t, "A host is lost")
	s.wipe(a)
	primary, err := s.WaitPrimary(s.ctx, recoveryTimeout, a)
	s.must(err)
	node.next(s.scenario)
	s.addArchivedRows(primary)
	s.must(a.PowerOn(s.ctx))
	s.waitRows(200)
	s.waitStable() // a joins the synchronous set a moment after it streams
	s.ctlSucceeds("switchover", "--candidate", "a", "--force")
	if primary := s.waitRows(200); primary != a {
		t.Errorf("the primary is %s", primary.Name)
	}
}

func TestBackup_RunbookCluster(t *testing.T) {
	t.Parallel()
	const section = "All data is lost"
	s := newRunbookScenario(t)
	r := newRunbook(t, section)
	for _, m := range slices.Backward(s.Members) {
		s.wipe(m)
		s.must(m.Reconfigure(withRunbookConfig(t, runbookPage, section)))
	}
	s.must(s.Etcd.Restore(s.ctx)) // the store has survived
	s.waitNoMembers()
	r.next(s.scenario)
	r.next(s.scenario, s.Members...)
	primary := s.waitRows(100)
	r.next(s.scenario)
	s.waitBackups(2)
	s.addArchivedRows(primary)
}

func TestBackup_RunbookRegion(t *testing.T) {
	t.Parallel()
	const section = "A region is lost"
	near := newRunbookScenario(t, onlyPrimary()...)
	r := newRunbook(t, section)
	change := withRunbookConfig(t, "how-to/standby-cluster.md", "Follow the backups")
	o := cluster.Options{
		Scope: "main", Names: []string{"x", "y", "z"}, DCS: near.Options.DCS, Idle: true, BackupWorker: true,
		Config: func(_ string, file map[string]any) { change(file) },
	}
	far := newScenario(t, o)
	far.must(far.StartAll())
	replayed := func(rows string) {
		for _, m := range far.Members {
			far.waitValue(m, "SELECT count(*) FROM orders", rows)
		}
	}
	replayed("100")
	near.addArchivedRows(near.Member("a"))
	replayed("200")
	near.must(near.Member("a").Crash(near.ctx))

	r.next(far)
	primary := far.waitRows(200)
	far.waitBackups(2)
	far.addArchivedRows(primary)
}

// waitNoMembers waits until the leases of all members have expired.
func (s *scenario) waitNoMembers() {
	s.Helper()
	s.must(s.WaitFor(s.ctx, recoveryTimeout, "the leases to expire", func(ctx context.Context) (bool, string) {
		values, err := s.Values(ctx)
		for key := range values {
			if key == "leader" || strings.HasPrefix(key, "members/") {
				return false, key
			}
		}
		return err == nil, fmt.Sprint(err)
	}))
}
