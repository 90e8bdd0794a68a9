package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/test/cluster"
)

// Names of the contenders.
const (
	pgha    = "pgha"
	before  = "pgha, before"
	patroni = "Patroni"
)

const (
	defaultTTL      = 30 * time.Second
	defaultLoopWait = 3 * time.Second
	// patroniTTL is the shortest ttl that Patroni supports.
	patroniTTL = 20 * time.Second
)

// setup identifies one cluster. All rows with the same setup share it.
type setup struct {
	contender     string
	mode          cluster.Mode
	ttl, loopWait time.Duration
	busy, stalls  bool
}

func setupFor(contender string, r row) setup {
	s := setup{
		contender: contender, mode: r.Mode, ttl: r.TTL, loopWait: min(defaultLoopWait, r.TTL/3),
		busy: r.Busy, stalls: faultNamed(r.Fault).stalls,
	}
	if contender == patroni {
		s.ttl, s.loopWait = patroniTTL, time.Second
	}
	return s
}

// programs returns the executable of each contender.
func (o options) programs() (map[string]string, error) {
	dir, err := cluster.BinDir()
	all := map[string]string{pgha: filepath.Join(dir, "pgha-agent")}
	if o.before != "" {
		all[before] = filepath.Join(o.before, "pgha-agent")
	}
	if o.patroni != "" {
		all[patroni] = o.patroni
	}
	return all, err
}

// start starts a cluster without waiting for it. The caller closes it, even after an error.
func (s setup) start(ctx context.Context, o options, program string) (*bench, error) {
	options := cluster.Options{
		Scope: "bench", Network: cluster.Namespaces, HAProxy: true, EtcdMembers: o.etcd, Idle: true,
		TTL: s.ttl, LoopWait: s.loopWait, RetryTimeout: min(3*time.Second, s.ttl/3),
		PatroniConfig: s.contender == patroni, Etcd: cluster.EtcdExternal, ExternalEtcdTLS: true,
		Mode: s.mode, Config: usePasswordLogins,
		NoFailoverBackoff: true, // each run must see the same timeouts
		// Autovacuum writes WAL during the first minutes of a new cluster, which then is not idle.
		Parameters: map[string]any{"autovacuum": "off"},
	}
	if s.stalls {
		options.Disks = []string{"a", "b", "c"}
		options.Parameters["max_connections"] = 300 // each attempt of a client leaves a blocked session behind
	}
	if s.busy {
		maps.Copy(options.Parameters, busyParameters())
	}
	if s.contender != pgha {
		options.ProxyChecks = cluster.FastChecks // the shipped configuration needs agents that hold checks
	}
	if s.contender == patroni {
		options.AsPostgres, options.RetryTimeout, options.Config = true, 5*time.Second, addServerTLS
		// Patroni gets the parameters with which pgha shortens a crash restart and a promotion.
		options.Parameters["recovery_init_sync_method"], options.Parameters["wal_retrieve_retry_interval"] = "syncfs", "100ms"
	}
	c, err := cluster.Start(ctx, options)
	if err != nil {
		return nil, err
	}
	b := &bench{c: c, o: o, setup: s, tls: true}
	if err := b.suspendProxy(); err != nil {
		return b, err
	}
	for _, m := range c.Members {
		// With its own copy of the executable, a member shares no memory with the others, as on separate hosts.
		if err := m.Install(program); err != nil {
			return b, err
		}
		copies, _ := filepath.Glob(filepath.Join(m.Dir(), "pgha-*")) // the pattern is valid
		for _, path := range copies {
			if err := evict(path); err != nil {
				return b, err
			}
		}
	}
	return b, c.StartAll()
}

// evict removes a file from the page cache, as a reboot would. Linux maps a file that has just been written in huge
// pages, which would count as memory of the process although it never touches most of them.
func evict(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED), f.Close())
}

// addServerTLS configures PostgreSQL under Patroni as pgha.tls does. It reuses the certificate for etcd, whose key
// has the same type as pgha's.
func addServerTLS(_ string, config map[string]any) {
	ca, cert := cluster.Section(config, "etcd3")["cacert"], cluster.Section(config, "etcd3")["cert"]
	maps.Copy(cluster.Section(config, "postgresql", "parameters"),
		map[string]any{"ssl": "on", "ssl_cert_file": cert, "ssl_key_file": cert})
	// As with pgha, its own queries are not encrypted.
	cluster.Section(config, "postgresql")["use_unix_socket"] = true
	for _, role := range []string{"replication", "rewind"} {
		maps.Copy(cluster.Section(config, "postgresql", "authentication", role),
			map[string]any{"sslmode": "verify-ca", "sslrootcert": ca})
	}
}

// usePasswordLogins gives pgha the logins that Patroni has, so that a connection costs the same in all contenders and
// variants.
func usePasswordLogins(_ string, config map[string]any) { cluster.UsePasswordLogins(config) }

// versions returns the names and versions of the contenders, pgha first, and of the programs around them.
func versions(programs map[string]string) (all []string, err error) {
	o, err := cluster.Options{}.WithDefaults()
	if err != nil {
		return nil, err
	}
	for _, p := range [][3]string{
		{pgha, programs[pgha], "--version"},
		{before, programs[before], "--version"},
		{patroni, programs[patroni], "--version"},
		{"PostgreSQL", filepath.Join(o.PostgresBin, "postgres"), "--version"},
		{"etcd", o.Etcdd, "--version"},
		{"HAProxy", o.Proxy, "-v"},
	} {
		if p[1] == "" {
			continue
		}
		out, err := exec.Command(p[1], p[2]).Output()
		words := strings.Fields(string(out))
		i := slices.IndexFunc(words, func(w string) bool { return strings.ContainsAny(w, "0123456789") })
		if i < 0 {
			return nil, errors.Join(fmt.Errorf("could not read the version of %s", p[1]), err)
		}
		var major int
		if _, err := fmt.Sscanf(words[i], "%d", &major); err == nil && p[0] == patroni && major < 4 {
			return nil, fmt.Errorf("%s %s has no quorum mode; use STACK=testing, or -patroni with version 4 or later",
				patroni, words[i])
		}
		all = append(all, p[0]+" "+words[i])
	}
	return all, nil
}
