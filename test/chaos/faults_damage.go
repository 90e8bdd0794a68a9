package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/test/cluster"
)

// damageKinds returns the faults that damage the data of one member. They need the soak test's PostgreSQL 18.
func damageKinds() []kind {
	damage := func(name string, disks bool, begin func(context.Context, *injection) error) kind {
		return kind{
			name: "damage " + name, weight: 2, alone: true, needsAll: true, required: true, disks: disks, begin: begin,
		}
	}
	return []kind{
		damage("primary's page", false, func(ctx context.Context, sc *injection) error {
			return sc.damagePage(ctx, sc.primary)
		}),
		damage("standby's page", false, func(ctx context.Context, sc *injection) error {
			return sc.damagePage(ctx, sc.other())
		}),
		damage("primary's WAL, crash", false, func(ctx context.Context, sc *injection) error {
			return sc.damageWALAndCrash(ctx, sc.primary)
		}),
		damage("primary's WAL bit", true, func(ctx context.Context, sc *injection) error {
			return sc.damageWALAndCutPower(ctx, sc.primary, false)
		}),
		damage("primary's WAL end", true, func(ctx context.Context, sc *injection) error {
			return sc.damageWALAndCutPower(ctx, sc.primary, true)
		}),
		damage("standby's WAL", true, func(ctx context.Context, sc *injection) error {
			if sc.rng.IntN(3) == 0 {
				return sc.damageWALAndCrash(ctx, sc.other())
			}
			return sc.damageWALAndCutPower(ctx, sc.other(), sc.rng.IntN(2) == 0)
		}),
	}
}

// The damaged page is in a table that nothing writes to, because a full-page image would repair it.
const (
	pageSize     = 8192
	createFrozen = "CREATE TABLE frozen WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 1000) AS id"
	readFrozen   = "SELECT sum(id) FROM frozen"
	frozenSum    = "500500"
	evictFrozen  = "SELECT pg_buffercache_evict_relation('frozen')"
	dropFrozen   = "DROP TABLE IF EXISTS frozen; DROP EXTENSION IF EXISTS pg_buffercache"
)

// damagePage flips a bit in a data page of one member and reads the page. The cluster must report that, and the command
// that it names must repair the member.
func (sc *injection) damagePage(ctx context.Context, m *cluster.Member) error {
	s := sc.s
	sc.moves, sc.what, sc.hold = m == sc.primary, sc.role(m), min(sc.hold, shortTTL)
	setup := []string{createFrozen, "VACUUM (FREEZE) frozen", readFrozen, "CREATE EXTENSION pg_buffercache"}
	for _, statement := range setup {
		if _, err := sc.primary.SQLOnce(ctx, statement); err != nil {
			return err
		}
	}
	sc.undoLater(func(ctx context.Context) error {
		return s.eventually(ctx, s.o.heal, func(ctx context.Context) error {
			primary, err := s.c.WaitPrimary(ctx, commandTimeout)
			if err == nil {
				_, err = primary.SQL(ctx, dropFrozen)
			}
			return err
		})
	})
	if m != sc.primary {
		if err := s.awaitReplay(ctx, sc.primary, m); err != nil {
			return err
		}
	}
	file, err := m.SQLOnce(ctx, evictFrozen+"; SELECT pg_relation_filepath('frozen')")
	if err != nil {
		return err
	}
	if err := changeFile(filepath.Join(m.DataDir(), file), int64(pageSize+sc.rng.IntN(pageSize)), flipBit); err != nil {
		return err
	}
	const dataCorrupted = "XX001"
	_, err = m.SQLOnce(ctx, evictFrozen+";"+readFrozen)
	if failure, ok := errors.AsType[*pgconn.PgError](err); !ok || failure.Code != dataCorrupted {
		return errors.Join(fmt.Errorf("%s did not find the wrong bit in %s", m.Name, file), err)
	}
	sc.undoLater(func(ctx context.Context) error { return s.repairDamage(ctx, m) })
	return nil
}

// repairDamage waits until `pghactl list` reports m as damaged and m is a standby, and then follows the remedy.
func (s *runner) repairDamage(ctx context.Context, m *cluster.Member) error {
	var remedy string
	err := s.eventually(ctx, 2*s.o.heal, func(ctx context.Context) error {
		_, streaming, err := s.view(ctx)
		remedies, listErr := s.damageRemedies(ctx)
		switch remedy = remedies[m.Name]; {
		case remedy == "" || len(remedies) > 1:
			return errors.Join(fmt.Errorf("the reported damage is %v, want only %s", remedies, m.Name), listErr)
		case !slices.Contains(streaming, m.Name):
			return errors.Join(fmt.Errorf("the damaged member %s is not a streaming standby", m.Name), err)
		}
		return nil
	})
	if err != nil {
		return err
	}
	_, command, found := strings.Cut(remedy, "pghactl ")
	if !found {
		return fmt.Errorf("the remedy for the damage names no command: %s", remedy)
	}
	s.logf("    %s$ pghactl %s --force", m.Name, command)
	if _, err := pghactl(ctx, m, append(strings.Fields(command), "--force")...); err != nil {
		return fmt.Errorf("the remedy for the damage failed: %w", err)
	}
	return s.eventually(ctx, 2*s.o.heal, func(ctx context.Context) error {
		if remedies, err := s.damageRemedies(ctx); err != nil || len(remedies) > 0 {
			return errors.Join(fmt.Errorf("pghactl list still reports damage: %v", remedies), err)
		}
		for _, m := range s.c.Members {
			if got, err := m.SQL(ctx, evictFrozen+";"+readFrozen); got != frozenSum {
				return errors.Join(fmt.Errorf("after the repair, %s reads %q, want %s", m.Name, got, frozenSum), err)
			}
		}
		return nil
	})
}

// replaceDamagedBackup follows the remedy that `pghactl list` names for a backup that has copied the damaged page.
func (s *runner) replaceDamagedBackup(ctx context.Context, st step) {
	if !named(st.name(), "'s page") {
		return
	}
	err := s.eventually(ctx, s.o.heal, func(ctx context.Context) error {
		all, err := s.list(ctx)
		requested := func(p listedProblem) bool { return strings.Contains(p.Remedy, "take a full backup") }
		if slices.ContainsFunc(all.Problems, requested) {
			s.logf("    %s$ pghactl backup now", s.c.Members[0].Name)
			_, err = pghactl(ctx, s.c.Members[0], "backup", "now")
		}
		return err
	})
	if err != nil {
		s.violation(ctx, "could not replace a backup with a damaged page: %v", err)
	}
}

// damageRemedies returns the remedy of each member that `pghactl list` reports as damaged.
func (s *runner) damageRemedies(ctx context.Context) (map[string]string, error) {
	all, err := s.list(ctx)
	remedies := map[string]string{}
	for _, p := range all.Problems {
		if p.Code == "data_damaged" && p.Severity == "critical" {
			remedies[p.Member] = p.Remedy
		}
	}
	return remedies, err
}
