//go:build integration && backups && bench

package backup

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres/pgtest"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

// The runs alternate, so that a change in the machine's load affects both series.
func TestBench_HungRepository(t *testing.T) {
	outages := map[bool][]time.Duration{}
	for range 3 {
		for _, hung := range []bool{false, true} {
			t.Run(fmt.Sprint("hung=", hung), func(t *testing.T) { outages[hung] = append(outages[hung], failoverOutage(t, hung)) })
		}
	}
	plain, hung := cluster.Median(outages[false]), cluster.Median(outages[true])
	t.Logf("median outage: %s without archiving, %s with a hung repository; ratio %.2f",
		plain.Round(time.Millisecond), hung.Round(time.Millisecond), hung.Seconds()/plain.Seconds())
}

// pin restricts a member and its future processes to one processor.
func pin(s *harness.Scenario, m *cluster.Member, cpu int) {
	s.Helper()
	var set unix.CPUSet
	set.Set(cpu)
	processes, err := m.Processes(cluster.Node)
	s.Must(err)
	for _, p := range processes {
		threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", p.PID))
		for _, thread := range threads {
			id, _ := strconv.Atoi(thread.Name())
			if err := unix.SchedSetaffinity(id, &set); !errors.Is(err, unix.ESRCH) {
				s.Must(err)
			}
		}
	}
}

// The primary and pgbench have one processor, and the standby another, as if they were two hosts. The workers have no
// limits, so that only the place of the backups differs. The order rotates, because pgbench changes the tables.
func TestBench_BackupLoad(t *testing.T) {
	if runtime.NumCPU() < 2 {
		t.Fatal("this benchmark needs two processors")
	}
	include := pgtest.Dir(t)
	s := harness.NewBackupScenario(t, cluster.Options{Names: oneStandby()},
		map[string]any{"pgbackrest": map[string]any{"include": include}})
	primary, standby := s.WaitStable(), s.Standby()
	s.WaitBackups(1)
	s.RunPgbenchOn(primary, "-i", "-q", "-s", "4")
	conn, err := s.Connect(s.Ctx, primary.DSN(), nil)
	s.Must(err)
	defer conn.Close(s.Ctx)
	execute := func(statement string) { // without the time limit of s.sql
		_, err := conn.Exec(s.Ctx, statement)
		s.Must(err)
	}
	execute("CREATE TABLE filler AS SELECT string_agg(md5(n::text), '') FROM generate_series(1, 800000) n GROUP BY n / 50")
	for i := range 15 { // in several files, so that the backup reports progress early
		execute(fmt.Sprintf("CREATE TABLE filler%d AS TABLE filler", i))
	}
	s.ArchiveNow(primary)
	// Backups use pgBackRest's default compression. WAL keeps the cheaper one.
	s.Must(os.WriteFile(filepath.Join(include, "backup.conf"), []byte("[global:backup]\ncompress-type=gz\nresume=n\n"), 0o644))
	pin(s.Scenario, primary, 0)
	pin(s.Scenario, standby, 1)
	sources, rates := []string{"none", "primary", "standby"}, map[string][]float64{}
	for i := range 9 {
		from := sources[(i+i/3)%3]
		stop := func() {}
		if execute("CHECKPOINT"); from != "none" {
			stop = startCopying(s.Scenario, primary, from, i)
		}
		out, err := s.Cluster.Run("taskset", "-c", "0", filepath.Join(s.Options.PostgresBin, "pgbench"),
			"-n", "-c", "4", "-T", "5", primary.DSN())
		s.Must(err)
		stop()
		tps, err := strconv.ParseFloat(regexp.MustCompile(`tps = ([\d.]+)`).FindStringSubmatch(out)[1], 64)
		s.Must(err)
		rates[from] = append(rates[from], tps)
	}
	for _, from := range sources {
		slices.Sort(rates[from])
		t.Logf("backup: %-7s  median %5.0f tps (%.0f to %.0f), ratio %.2f", from,
			rates[from][1], rates[from][0], rates[from][2], rates[from][1]/rates["none"][1])
	}
}

// startCopying starts a full backup and waits until it copies tables. stop checks that it still does, and cancels it.
func startCopying(s *harness.Scenario, primary *cluster.Member, from string, round int) (stop func()) {
	s.Helper()
	marker := fmt.Sprint(round, " 2 29 2 *") // the listing shows when the leader has the new settings
	patchBackup(s, map[string]any{"from": from, "verify": map[string]any{"schedule": marker}})
	s.WaitOutput(marker, "backup", "list")
	s.MustPghactl("backup", "now", "--no-wait")
	var r feature.Record
	copying := func(context.Context) (bool, string) {
		all := backupOperations(s, primary)
		r = all[len(all)-1]
		p := r.Progress
		return r.Status == feature.Running && p.Done > 1<<20 && p.Done < p.Total &&
			strings.Contains(p.Message, " on ") == (from == "standby"), fmt.Sprintf("%s %+v %s", r.Status, p, r.Error)
	}
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "a backup of the "+from, copying))
	return func() {
		if ok, state := copying(s.Ctx); !ok {
			s.Fatalf("the backup ended before pgbench; it needs more data on this machine: %s", state)
		}
		_, err := primary.HTTP(s.Ctx, http.MethodPost, fmt.Sprint(feature.OperationsPath, "/", r.ID, "/cancel"), nil)
		s.Must(err)
		s.WaitBackups(1)
	}
}
