package setup

import (
	"cmp"
	"context"
	"errors"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/postgres/proc"
)

// serverToAdopt is the server of an adoption that begins or continues.
type serverToAdopt struct {
	record hostfile.Adoption
	// running is nil if an interrupted handover has stopped the server, or has already started the agent.
	running *server
	dataDir string
	port    int // zero unless running is set
}

// requestsAdoption reports whether the flags begin or continue an adoption. old is nil on a new host.
func requestsAdoption(old *hostfile.Host, o Options) bool {
	if old == nil {
		return o.Adopt
	}
	return old.Adoption != nil && (o.Adopt || o.configures())
}

// observeServer finds and inspects the server to adopt.
func observeServer(ctx context.Context, old *hostfile.Host, o Options) (*serverToAdopt, error) {
	owner, err := proc.Unprivileged()
	if err != nil || owner == nil || !hasSystemd() || o.Config != hostfile.DefaultConfig {
		return nil, errhint.Flag("adopt", "", "needs root, the user postgres, systemd and the default --config",
			"to configure pgha manually, start with pgha-agent --generate-config")
	}
	var record hostfile.Adoption
	if old != nil {
		record = *old.Adoption
	}
	if err := checkNoPatroni(ctx); err != nil {
		return nil, err
	}
	dataDir := cmp.Or(o.DataDir, record.DataDir)
	if dataDir == "" {
		if dataDir, err = findDataDir(ctx, o.Port); err != nil {
			return nil, err
		}
	}
	m, running := findPostmaster(dataDir, owner)
	switch {
	case record.Prepared && (!running || unitIs(ctx, "pgha-agent", "enabled")):
		return &serverToAdopt{record: record, dataDir: dataDir}, nil
	case !running:
		return nil, errhint.Flag("data-dir", dataDir, "no server of the user postgres is running in it", "start it")
	}
	s, err := inspectServer(ctx, m)
	if err != nil {
		return nil, err
	}
	port, _ := strconv.Atoi(s.Port)
	if err := conflict("port", o.Port, port, "the running server", ""); err != nil {
		return nil, err
	}
	record = hostfile.Adoption{
		DataDir: s.DataDir, ConfigDir: s.ConfigDir, Unit: s.unit, Standby: s.Standby, Prepared: record.Prepared,
	}
	return &serverToAdopt{record: record, running: s, dataDir: s.DataDir, port: port}, nil
}

// options returns o with the values that follow from the server.
func (a *serverToAdopt) options(o Options) Options {
	o.DataDir = a.dataDir
	if a.running == nil {
		return o
	}
	o.Port = a.port
	o.BinDir = cmp.Or(o.BinDir, a.running.BinDir)
	if !a.running.Standby {
		o.Adopted = a.running.SystemID
	}
	return o
}

// findDataDir returns the data directory of the only running cluster of postgresql-common on the port, or on any for 0.
func findDataDir(ctx context.Context, port int) (string, error) {
	listing, _ := run(ctx, "pg_lsclusters", "--no-header") // other distributions lack it
	var dirs []string
	for _, c := range parseClusters(listing, port) {
		if c.running {
			dirs = append(dirs, c.dataDir)
		}
	}
	switch len(dirs) {
	case 0:
		return "", errhint.Flag("adopt", "", "found no running PostgreSQL server on this host",
			"start it; if pg_lsclusters does not list it, set --data-dir")
	case 1:
		return dirs[0], nil
	}
	return "", errhint.Flag("data-dir", "", "required, because several servers are running: "+strings.Join(dirs, ", "),
		"set it to the one to adopt")
}

// checkNoPatroni fails if a unit of Patroni is running or would start at boot.
func checkNoPatroni(ctx context.Context) error {
	links, _ := filepath.Glob("/etc/systemd/system/*.wants/patroni*.service") // fails only for a malformed pattern
	var units []string
	for _, link := range links {
		if hostdir.Exists(link) && unitIs(ctx, filepath.Base(link), "enabled") {
			units = append(units, filepath.Base(link))
		}
	}
	listing, _ := run(ctx, "systemctl", "list-units", "--plain", "--no-legend", "--state=active,activating",
		"patroni*.service")
	for line := range strings.Lines(listing) {
		units = append(units, strings.Fields(line)[0])
	}
	if len(units) == 0 {
		return nil
	}
	slices.Sort(units)
	return errhint.With(errors.New("a unit of Patroni is running or starts at boot, and would manage the same server"),
		"run patronictl pause --wait, which leaves PostgreSQL running, and then on every member:\n"+
			"systemctl disable --now %s", strings.Join(slices.Compact(units), " "))
}
