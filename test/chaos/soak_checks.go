package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres/wal"
	"github.com/pgha/pgha/test/cluster"
)

// awaitWhole waits until the features have recovered too, after settle has waited for replication.
func (s *runner) awaitWhole(ctx context.Context) {
	if s.outdated() != nil {
		return // an old agent may not support the installed pgBackRest
	}
	commits, began := s.clients.lists.commits, cluster.Mono()
	before := make([]int64, len(commits))
	for i := range commits {
		before[i] = commits[i].Load()
	}
	var codes []string
	var last error
	err := s.eventually(ctx, 2*s.o.heal, func(ctx context.Context) (err error) {
		defer func() {
			if err != nil {
				last = err
			}
		}()
		if _, err = os.Stat(filepath.Join(s.soak.repository, "backup", s.c.Options.Scope, "latest")); err != nil {
			return fmt.Errorf("there is no backup: %w", err)
		}
		if err = s.noOperationRuns(ctx); err != nil {
			return err
		}
		if ok, state := s.healthy(ctx); !ok {
			return errors.New(state)
		}
		if codes, err = s.problems(ctx); err != nil {
			return err
		}
		for i := range commits {
			if commits[i].Load() == before[i] {
				return fmt.Errorf("list client %d does not commit", i)
			}
		}
		return s.credentialsWork(ctx)
	})
	switch {
	case err != nil && ctx.Err() == nil:
		s.soak.reported = append(s.soak.reported, codes...)
		s.violation(ctx, "the cluster did not become whole: %v", err)
	case last != nil:
		s.logf("  whole after another %s; waited for: %v", round(cluster.Mono()-began), last)
	}
}

// restoreNetworkFence is the only help that the cluster gets. An agent deliberately lacks the privileges to replace the
// network fence after both fencer processes were killed (decision 0010), and must be restarted.
func (s *runner) restoreNetworkFence(ctx context.Context, st step) error {
	if !named(st.name(), "kill fencers,kill fencer + kill backup fencer,kill backup fencer + kill fencer") {
		return nil
	}
	for _, m := range s.c.Members {
		if strings.Contains(m.Why(ctx), "network_fence_failed") {
			s.soak.FenceRestarts++
			return (&injection{s: s}).restartAgent(ctx, m)
		}
	}
	return nil
}

// listedProblem is a problem in the output of `pghactl list`.
type listedProblem struct{ Code, Severity, Member, Summary, Remedy string }

func (s *runner) listProblems(ctx context.Context) ([]listedProblem, error) {
	var list struct {
		Clusters []struct{ Problems []listedProblem }
	}
	if err := readJSON(ctx, s.c.Members[0], &list, "list"); err != nil {
		return nil, err
	}
	return list.Clusters[0].Problems, nil
}

// problems returns an error, and the codes, if `pghactl list` reports problems that should end without a person.
func (s *runner) problems(ctx context.Context) (codes []string, err error) {
	all, err := s.listProblems(ctx)
	if err != nil {
		return nil, err
	}
	// These are documented to last until the next backup, until the interrupted rolling restart is repeated, and for
	// five minutes.
	lasting := append([]string{"backup_standby_failed", "pending_restart", "failovers_repeated"}, s.soak.reported...)
	for _, p := range all {
		// A failed verification is not retried, because the success of another backup could hide the damage.
		if s.soak.verificationFailed && strings.HasPrefix(p.Summary, "verify failed") {
			continue
		}
		// An injected crash is reported for ten minutes. Any other crash is a finding.
		injected := strings.Contains(p.Summary, "terminated by signal 9") || strings.Contains(p.Summary, "No space left")
		if p.Code == "postgres_restarted" && injected {
			continue
		}
		// The suspicion is reported for ten minutes, even if the former primary did archive the WAL.
		if p.Code == "archive_gap_possible" {
			if timeline, err := s.currentTimeline(ctx); err == nil && s.gapRefuted(p.Summary, timeline) {
				continue
			}
		}
		if p.Severity != "info" && !slices.Contains(lasting, p.Code) {
			codes, err = append(codes, p.Code), errors.Join(err, fmt.Errorf("%s %s: %s", p.Code, p.Member, p.Summary))
		}
	}
	return codes, err
}

// currentTimeline returns the timeline of the primary in a healthy cluster.
func (s *runner) currentTimeline(ctx context.Context) (timeline int, err error) {
	for _, m := range s.c.Members {
		if timeline, err = timelineOf(ctx, m); err == nil {
			break
		}
	}
	return timeline, err
}

// gapRefuted reports whether the repository has had the segments that a recovery to timeline needs between the two WAL
// positions in a problem's summary.
func (s *runner) gapRefuted(summary string, timeline int) bool {
	if slices.Contains(s.soak.refutedGaps, summary) {
		return true // the segments may have expired since
	}
	var fromHigh, fromLow, toHigh, toLow uint64
	_, positions, _ := strings.Cut(summary, " from ")
	if _, err := fmt.Sscanf(positions, "%X/%X to %X/%X", &fromHigh, &fromLow, &toHigh, &toLow); err != nil {
		return false
	}
	if s.precedesAllBackups(pgstate.LSN(toHigh<<32 | toLow)) {
		return true // no restore needs this WAL, and pgBackRest expires it
	}
	archives, _ := filepath.Glob(filepath.Join(s.c.Dir, "repository/archive/*/*-*"))
	if len(archives) == 0 {
		return false
	}
	archive := slices.Max(archives) // there is one for each major version
	text, readErr := os.ReadFile(filepath.Join(archive, fmt.Sprintf("%08X.history", timeline)))
	history, err := wal.ParseHistory(pgstate.Timeline(timeline), string(text))
	if readErr != nil || err != nil {
		return false
	}
	const segmentSize = 16 << 20
	for at := fromHigh<<32 | fromLow; at < toHigh<<32|toLow; at += segmentSize {
		var name string
		for _, span := range wal.Spans(pgstate.Timeline(timeline), history) {
			if uint64(span.Begin)/segmentSize <= at/segmentSize {
				name = fmt.Sprintf("%08X%08X%08X-*", uint32(span.Timeline), at>>32, at%(1<<32)/segmentSize)
			}
		}
		if found, _ := filepath.Glob(filepath.Join(archive, "*", name)); len(found) == 0 {
			return false
		}
	}
	s.soak.refutedGaps = append(s.soak.refutedGaps, summary)
	return true
}

// precedesAllBackups reports whether the repository has backups, and none of them starts before lsn.
func (s *runner) precedesAllBackups(lsn pgstate.LSN) bool {
	info, err := os.ReadFile(filepath.Join(s.c.Dir, "repository/backup", s.c.Options.Scope, "backup.info"))
	starts := regexp.MustCompile(`"backup-lsn-start":"([^"]*)"`).FindAllSubmatch(info, -1)
	for _, match := range starts {
		if start, err := pgstate.ParseLSN(string(match[1])); err != nil || start < lsn {
			return false
		}
	}
	return err == nil && len(starts) > 0
}

func (s *runner) noOperationRuns(ctx context.Context) error {
	values, err := s.c.Values(ctx)
	for key, value := range values {
		var r feature.Record
		if strings.HasPrefix(key, dcs.PrefixOperation) && (json.Unmarshal(value, &r) != nil || !r.Status.Finished()) {
			return fmt.Errorf("operation %d (%s) is %s on %s: %s", r.ID, r.Kind, r.Status, r.Member, r.Progress.Message)
		}
	}
	return err
}

// credentialsWork logs in to each member with the password that the member provides to the application.
func (s *runner) credentialsWork(ctx context.Context) error {
	for _, m := range s.c.Members {
		conn, err := s.c.Connect(ctx, appDSN(m.PG()), func(config *pgx.ConnConfig) { config.Password = appPassword(m) })
		if err != nil {
			return fmt.Errorf("the credentials on %s do not work: %w", m.Name, err)
		}
		_ = conn.Close(ctx) // only the login matters
	}
	return nil
}

// finalChecks checks the logs, the members' files and the repository, after the clients have stopped.
func (s *runner) finalChecks(ctx context.Context, primary *cluster.Member) error {
	ctx, cancel := context.WithTimeout(ctx, 2*operationTimeout)
	defer cancel()
	check := func(name string, err error) {
		if err != nil {
			s.violation(ctx, "%s failed: %v", name, err)
		} else {
			s.soak.Checked = append(s.soak.Checked, name)
		}
	}
	for _, m := range slices.Concat(s.c.Members, s.c.Spares) {
		if m.Logged("guard.refused") || m.Logged("goroutine ", "[running]") {
			s.violation(ctx, "the log of %s has a refusal of the guard or a panic", m.Name)
		}
	}
	bin, err := serverPrograms(ctx, primary)
	if err != nil {
		return err
	}
	for _, m := range append([]*cluster.Member{primary}, s.c.Others(primary)...) {
		args := []string{"--all", "--heapallindexed", "--maintenance-db", m.DSN()}
		if m == primary {
			args = append(args, "--install-missing")
		} else if err := s.awaitReplay(ctx, primary, m); err != nil {
			return err
		}
		out, err := s.c.Run(filepath.Join(bin, "pg_amcheck"), args...)
		if out != "" { // also a warning about a database that was skipped
			err = errors.New(out)
		}
		check("amcheck on "+m.Name, err)
	}
	if slices.ContainsFunc(s.o.operations, func(op operation) bool { return op.name == logicalDump }) {
		check("comparison with a dump", s.compareDump(ctx, primary))
	}
	check("backup on a standby", backUpOnStandby(ctx, primary))
	// The restore below keeps files whose checksums match the backup's. This one reads them all from the repository.
	_, err = pghactl(ctx, primary, "backup", "verify")
	check("verification of the last backup", err)
	check("comparison with a restore", s.compareRestore(ctx, primary))
	return nil
}

// backUpOnStandby fails if a backup falls back to the primary, which the rounds tolerate.
func backUpOnStandby(ctx context.Context, primary *cluster.Member) error {
	out, err := pghactl(ctx, primary, "backup", "now", "--type=incremental")
	if err == nil && (!strings.Contains(out, " on ") || strings.Contains(out, " on "+primary.Name+" ")) {
		return errors.New(out)
	}
	return err
}

const createRestorePoint = "SELECT pg_create_restore_point('soak')"

// compareRestore restores a standby to the present. With a named target it starts from the oldest usable backup, and so
// replays as much of the archive as possible.
func (s *runner) compareRestore(ctx context.Context, primary *cluster.Member) error {
	want, err := primary.SQL(ctx, createRestorePoint+";"+sum)
	if err != nil {
		return err
	}
	var status restoreStatus
	if err := readJSON(ctx, primary, &status, "restore", "--to-name=soak", "--force"); err != nil {
		return err
	}
	got, err := s.c.Member(status.Member).SQL(ctx, sum)
	if err == nil && got != want {
		err = fmt.Errorf("the restored rows differ: %s, want %s", got, want)
	}
	return err
}
