package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

const dumpManifests = "dumps/*/manifest.json"

// loadDump starts a new server, loads a dump with the commands of the guide, and prints one line for each query.
const loadDump = `set -euo pipefail
	export PATH=$BIN:$PATH PGHOST=$PWD PGPORT=5432 PGUSER=postgres
	owner() { setpriv --reuid "$OWNER" --regid "$(id -g "$OWNER")" --clear-groups "$@" >/dev/null; }
	owner initdb --no-sync --auth=trust --username=postgres data
	trap 'owner pg_ctl -D data -m immediate stop' EXIT
	owner pg_ctl -D data -l log -o "-k $PWD -h '' -c fsync=off" start
	for database in '' postgres shop; do
		pgha-dump cat "$URL" "$DUMP" $database | gunzip | psql -X -v ON_ERROR_STOP=1 -d postgres >/dev/null
	done
	psql -XAt -d shop -c 'SELECT count(*) FROM items'
	for query; do psql -XAt -d postgres -c "$query"; done`

// checkDump loads the newest dump. It must be consistent, and have every row that was acknowledged before the given
// time. If wantSum is not empty, the query sum must return it.
func (s *runner) checkDump(ctx context.Context, before time.Duration, wantSum string) error {
	lines, err := s.queryDump(ctx, "SELECT string_agg(id::text, ' ') FROM ledger", sum, wrongBalances,
		"SELECT count(*) FROM accounts",
		"SELECT count(*) FROM pg_authid WHERE rolname IN ('app', 'report') AND rolpassword <> ''")
	if err != nil {
		return err
	}
	var present []int64
	for field := range strings.FieldsSeq(lines[1]) {
		id, err := strconv.ParseInt(field, 10, 64)
		if err != nil {
			return err
		}
		present = append(present, id)
	}
	acks := slices.DeleteFunc(byArrival(s.clients.ledgers()...), func(a cluster.Ack) bool { return a.Received >= before })
	if lost := cluster.Lost(acks, present); len(lost) > 0 {
		return fmt.Errorf("the loaded dump lacks %d of %d acknowledged rows", len(lost), len(acks))
	}
	const format = "%v items, %v wrong balances in %v accounts, and %v declared roles with a password"
	got, want := fmt.Sprintf(format, lines[0], lines[3], lines[4], lines[5]), fmt.Sprintf(format, 1000, 0, accounts, 2)
	if got != want {
		return fmt.Errorf("the loaded dump has %s, want %s", got, want)
	}
	if wantSum != "" && lines[2] != wantSum {
		return fmt.Errorf("the rows of the loaded dump differ: %s, want %s", lines[2], wantSum)
	}
	s.soak.DumpsLoaded++
	s.logf("  loaded the dump: it has all %d rows that were acknowledged before it", len(acks))
	return nil
}

// queryDump returns the lines that loadDump prints for the newest dump.
func (s *runner) queryDump(ctx context.Context, queries ...string) (_ []string, err error) {
	manifests, _ := filepath.Glob(filepath.Join(s.soak.repository, dumpManifests)) // the pattern is valid
	if len(manifests) == 0 {
		return nil, errors.New("there is no dump")
	}
	dump := filepath.Dir(slices.Max(manifests))
	bin, err := serverPrograms(ctx, s.c.Members[0])
	if err != nil {
		return nil, err
	}
	dir, err := s.c.SharedDir("loaded")
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	cmd := exec.CommandContext(ctx, "bash", append([]string{"-c", loadDump, "load"}, queries...)...)
	var messages strings.Builder
	cmd.Dir, cmd.Stderr = dir, &messages
	cmd.Env = append(os.Environ(), "LC_ALL=C", "BIN="+bin+":"+filepath.Dir(s.c.Options.Agent),
		"OWNER="+s.c.Options.PostgresUser, "URL="+filepath.Dir(dump), "DUMP="+filepath.Base(dump))
	out, err := cmd.Output()
	lines := strings.Split(strings.TrimSuffix(string(out), "\n"), "\n")
	if err != nil || len(lines) != len(queries)+1 {
		return nil, errors.Join(fmt.Errorf("could not load %s: %s", dump, messages.String()), err)
	}
	return lines, nil
}

// compareDump makes a dump after the clients have stopped. It must have the same rows as the primary.
func (s *runner) compareDump(ctx context.Context, primary *cluster.Member) error {
	want, err := primary.SQL(ctx, sum)
	if err != nil {
		return err
	}
	if _, err := pghactl(ctx, primary, "backup", "now", "--logical"); err != nil {
		return err
	}
	return s.checkDump(ctx, cluster.Mono(), want)
}
