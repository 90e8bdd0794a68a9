package main

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/test/cluster"
)

const (
	// checker is the superuser of this program. The members' own roles need certificates, and their passwords change.
	checker = "checker"
	// soakSlowdown divides the clients' rates, to leave processor time for the operations.
	soakSlowdown = 3

	declaration = `roles:
  - {name: app, password: generate}
  - {name: report, password: generate, in: [pg_read_all_data], databases: [shop]}
databases:
  - {name: shop, owner: app, init_sql: "CREATE TABLE items AS SELECT generate_series(1, 1000) AS id"}
`
)

// productionOptions adds the parts of the production setup that do not depend on the run directory.
func productionOptions(co *cluster.Options) {
	co.Scope, co.Poolers, co.BackupWorker, co.ClientUser = "soak", 2, true, checker
	co.LoopWait, co.RetryTimeout = 3*time.Second, 3*time.Second
	co.Parameters["max_connections"] = 100
	co.DCS["member_slots_ttl"] = 30 // so that what a removed member leaves behind expires within a run
}

// configureProduction adds backups, dumps, declared roles, and the authentication that `pgha-agent init` sets up.
func (s *runner) configureProduction() error {
	o := &s.c.Options
	repository, err := s.c.SharedDir("repository")
	if err != nil {
		return err
	}
	s.soak = &soak{repository: repository, Operations: map[string]*tally{}, Resources: map[string]*series{}}
	declared := filepath.Join(s.c.Dir, "declaration.yml")
	config.MergePatch(o.DCS, map[string]any{"pgha": map[string]any{"backup": map[string]any{
		"to":         repository,
		"pgbackrest": map[string]any{"global": map[string]any{"compress-type": "lz4"}}, // needs little processor time
		"verify":     map[string]any{"database": "shop", "probe": "SELECT count(*) = 1000 FROM public.items"},
		"logical":    map[string]any{"to": filepath.Join(repository, "dumps"), "keep": 2},
	}}})
	base, certificate := o.Config, " clientcert=verify-ca"
	if s.o.oldAgent != "" {
		certificate = "" // older agents present none
	}
	o.Config = func(name string, file map[string]any) {
		base(name, file)
		config.MergePatch(file, map[string]any{
			"pgha": map[string]any{"declaration": declared},
			"bootstrap": map[string]any{
				"post_bootstrap": filepath.Join(o.PostgresBin, "psql") + ` -X -c "CREATE ROLE ` + checker + ` LOGIN SUPERUSER"`,
			},
			"postgresql": map[string]any{"use_unix_socket": true, "authentication": map[string]any{"rewind": nil}, "pg_hba": []any{
				"local all all peer",
				"local replication all peer",
				"host all " + checker + " all trust",
				"hostssl replication replicator all scram-sha-256" + certificate,
				"hostssl all postgres,replicator all scram-sha-256" + certificate,
				"hostssl all all all scram-sha-256",
			}},
		})
	}
	// An agent that Member.Install has copied finds pgha-dump only in the PATH.
	o.Env = func(string) []string { return []string{"PATH=" + filepath.Dir(o.Agent) + ":" + os.Getenv("PATH")} }
	errs := []error{os.WriteFile(declared, []byte(declaration), 0o644)}
	for _, m := range s.c.Members {
		errs = append(errs, m.WriteConfig(), m.Install(o.Agent))
	}
	s.c.Retire(s.c.Members[len(s.c.Members)-1])
	for _, m := range s.c.Members {
		errs = append(errs, m.Install(cmp.Or(s.o.oldAgent, o.Agent)))
	}
	return errors.Join(errs...)
}

// startProduction starts the poolers and the clients, and waits until the cluster is whole.
func (s *runner) startProduction(ctx context.Context, primary *cluster.Member) error {
	major, err := primary.SQL(ctx, selectMajor)
	if err != nil {
		return err
	}
	if s.soak.firstMajor, err = strconv.Atoi(major); err != nil {
		return err
	}
	spare := s.c.Enlist() // the clients must also find the primary there
	hosts := slices.Clone(s.c.Members)
	password := func() string { return appPassword(hosts[rand.IntN(len(hosts))]) }
	var addresses []string
	for _, m := range hosts {
		addresses = append(addresses, m.PG())
	}
	routes := []listRoute{{appDSN(strings.Join(addresses, ",")) + "&target_session_attrs=read-write&connect_timeout=1", password}}
	for _, p := range s.c.Poolers {
		if err := p.Start(s.c.Proxy.PrimaryAddress()); err != nil {
			return err
		}
		routes = append(routes, listRoute{appDSN(p.HostPort()), password})
	}
	if s.clients, err = startClients(ctx, s.c, primary, s.o.seed, soakSlowdown, routes...); err != nil {
		return err
	}
	s.c.Retire(spare)
	s.awaitWhole(ctx)
	return nil
}

func appDSN(hosts string) string { return "postgres://app@" + hosts + "/postgres?sslmode=require" }

// appPassword returns the password that a member provides to the application, or "" if it has none.
func appPassword(m *cluster.Member) string {
	text, _ := os.ReadFile(filepath.Join(m.StateDir(), "credentials", "app", "password"))
	return strings.TrimSpace(string(text))
}

// soakKinds returns the faults of a soak test. Clock steps are left out: after a backup with a time in the future,
// pgBackRest refuses all others until that time.
func soakKinds() []kind {
	return append(slices.DeleteFunc(allKinds(), func(k kind) bool { return k.name == clockStep }),
		kind{name: "kill pooler", weight: 3, begin: killPooler},
		kind{name: "repository outage", weight: 4, begin: denyRepository})
}

// killPooler kills the second pooler. The first runs throughout, so that a leak in it would show.
func killPooler(ctx context.Context, sc *injection) error {
	p := sc.s.c.Poolers[1]
	sc.what = p.HostPort()
	sc.undoLater(func(context.Context) error { return p.Start(sc.s.c.Proxy.PrimaryAddress()) })
	return p.Kill(ctx)
}

func denyRepository(_ context.Context, sc *injection) error {
	sc.what = "permission denied"
	sc.undoLater(func(context.Context) error { return os.Chmod(sc.s.soak.repository, 0o750) })
	return os.Chmod(sc.s.soak.repository, 0)
}
