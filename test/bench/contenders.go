package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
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
	defaultTTL = 10 * time.Second
	// patroniTTL is the shortest ttl that Patroni supports.
	patroniTTL = 20 * time.Second
)

// setup identifies one cluster. All rows with the same setup share it.
type setup struct {
	contender string
	mode      cluster.Mode
	ttl       time.Duration
}

func setupFor(contender string, r row) setup {
	if contender != patroni {
		return setup{contender, r.Mode, r.TTL}
	}
	if r.Mode == cluster.Quorum { // Debian's Patroni has no quorum mode
		r.Mode = cluster.Synchronous
	}
	return setup{patroni, r.Mode, patroniTTL}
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
		TTL: s.ttl, LoopWait: min(3*time.Second, s.ttl/3), RetryTimeout: min(3*time.Second, s.ttl/3),
		// Autovacuum writes WAL during the first minutes of a new cluster, which then is not idle.
		Parameters: map[string]any{"autovacuum": "off"},
	}
	if o.busy {
		maps.Copy(options.Parameters, busyParameters())
	}
	if s.contender != pgha {
		options.ProxyChecks = cluster.FastChecks // the shipped configuration needs agents that hold checks
	}
	if s.contender == patroni {
		options.AsPostgres, options.RetryTimeout = true, 5*time.Second
		if o.idle == 0 { // otherwise it is pgha's until tune, so that the idle costs can be compared
			options.LoopWait = time.Second
		}
		// Patroni gets the parameters with which pgha shortens a crash restart and a promotion.
		options.Parameters["recovery_init_sync_method"], options.Parameters["wal_retrieve_retry_interval"] = "syncfs", "100ms"
	}
	if err := options.SetMode(s.mode); err != nil {
		return nil, err
	}
	c, err := cluster.Start(ctx, options)
	if err != nil {
		return nil, err
	}
	b := &bench{c: c, o: o, setup: s}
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

// tune gives Patroni its shortest loop_wait, and waits until every member uses it.
func (b *bench) tune(ctx context.Context) error {
	if b.contender != patroni || b.c.Options.LoopWait == time.Second {
		return nil
	}
	response, err := b.c.Members[0].HTTP(ctx, http.MethodPatch, "/config", map[string]any{"loop_wait": 1})
	if err != nil || response.Code != http.StatusOK {
		return errors.Join(fmt.Errorf("could not set Patroni's loop_wait: %d %s", response.Code, response.Body), err)
	}
	applied := regexp.MustCompile(`"loop_wait": ?1\b`)
	return b.c.WaitFor(ctx, time.Minute, "Patroni to apply loop_wait", func(context.Context) (bool, string) {
		for _, m := range b.c.Members {
			if text, _ := os.ReadFile(filepath.Join(m.DataDir(), "patroni.dynamic.json")); !applied.Match(text) {
				return false, m.Name + ": " + string(text)
			}
		}
		return true, ""
	})
}

// versions returns the names and versions of the published contenders and of the programs around them.
func versions(programs map[string]string, o cluster.Options) (all []string) {
	for _, p := range [][3]string{
		{pgha, programs[pgha], "--version"},
		{patroni, programs[patroni], "--version"},
		{"PostgreSQL", filepath.Join(o.PostgresBin, "postgres"), "--version"},
		{"etcd", o.Etcdd, "--version"},
		{"HAProxy", o.Proxy, "-v"},
	} {
		out, _ := exec.Command(p[1], p[2]).Output()
		words := strings.Fields(string(out))
		if i := slices.IndexFunc(words, func(w string) bool { return strings.ContainsAny(w, "0123456789") }); i >= 0 {
			all = append(all, p[0]+" "+words[i])
		}
	}
	return all
}
