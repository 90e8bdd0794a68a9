package setup

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/postgres/tuning"
	"github.com/pgha/pgha/internal/profile"
)

// A transitionFunc computes the host that a command will leave. old is nil on a new host, and must not be modified. The
// function changes nothing on the machine or in the cluster, so a dry run can call it.
type transitionFunc func(ctx context.Context, old *hostfile.Host, o Options, f facts) (*transition, error)

// choose returns the function for a run of init.
func choose(old *hostfile.Host, o Options, f facts) transitionFunc {
	switch {
	case f.server != nil:
		return adoptServer
	case old != nil && !o.configures() && !o.moves(old) && !o.DryRun:
		return repairHost
	default:
		return chooseByFlags(old, o)
	}
}

// chooseByFlags returns the function for a host that has no server to adopt, and needs more than a repair.
func chooseByFlags(old *hostfile.Host, o Options) transitionFunc {
	switch {
	case old != nil && o.moves(old):
		return moveHost
	case old != nil && o.Join:
		return rejoinCluster
	case old != nil:
		return reconfigureHost
	case o.Join:
		return joinCluster
	case o.Restore:
		return restoreCluster
	case o.Standby:
		return createSite
	case o.Copy:
		return copyCluster
	case o.Token != "":
		return enterCluster
	default:
		return createCluster
	}
}

// transition is the result of a transitionFunc: the new host, and what apply cannot derive from the old and the new one.
// Each field but host may be zero.
type transition struct {
	host *hostfile.Host
	// config is the agent's configuration for host, with the operator's own file. plan sets it.
	config *config.Config
	// settings holds the cluster's settings before this run, as far as they are known.
	settings config.Dynamic
	// backup is the cluster's backup section. It is set only for a new host, which must have its programs and port.
	backup config.Backup
	app    appRole
	seat   seatState
	// newVIP is set if no member holds the virtual IP address yet, so that nothing may respond at it.
	newVIP bool
	extent extent

	// The transition's own steps, in the order in which apply calls them.

	// checks run with the common ones, on servers only.
	checks []func(context.Context) error
	// checkRepository runs if backup has a repository. It is the last check, because it may write the marker.
	checkRepository func(context.Context) error
	// confirm prints the plan, and returns nil if the operator accepts it.
	confirm func(context.Context, command) error
	// before and after return the changes that precede and follow those of this host.
	before, after func(command) []change
	// handover runs without the lock on the host's files, so it may wait for other hosts. It returns its changes.
	handover func(context.Context, command) ([]change, error)

	// shown returns the host for the output, if that needs facts which the transition does not store.
	shown func(*hostfile.Host) *hostfile.Host
}

// appRole describes the role app.
type appRole struct {
	// password is the initial one, or "" if another host has it.
	password string
	// created is set if this run has chosen the password, and must store it.
	created bool
	// restored is set if the cluster has the role although the host lacks its verifier.
	restored bool
}

// extent is the part of a host that apply brings in line with the description.
type extent int

const (
	wholeHost extent = iota
	// filesOnly replaces missing and outdated files. It starts and stops nothing, and only warns of an edited file.
	filesOnly
	// handoverOnly continues a run that has completed all other steps.
	handoverOnly
)

// plan returns the transition for a run of init. It changes nothing.
func plan(ctx context.Context, old *hostfile.Host, o Options, f facts) (*transition, error) {
	if err := o.checkNewHostFlags(); err != nil && old == nil {
		return nil, err
	}
	t, err := choose(old, o, f)(ctx, old, o, f)
	if err != nil {
		return nil, err
	}
	if t.extent == filesOnly { // it restores the files of the stored host, so no value may change
		return t, nil
	}
	t.config, err = derive(t.host)
	return t, err
}

// derive validates h, and sets its values that depend on the others. It returns the agent's configuration.
func derive(h *hostfile.Host) (*config.Config, error) {
	if err := h.Validate(); err != nil {
		return nil, err
	}
	c, err := hostdir.LoadConfig(h)
	if err != nil || h.IsWitness() {
		return c, err
	}
	text, _ := h.Render("pgha.yml") // LoadConfig has just done so
	if _, err := config.Parse(h.ConfigFile, []byte(text), nil); err != nil {
		return nil, fmt.Errorf("these flags do not result in a valid configuration:\n%w", err)
	}
	// The share never grows, because a cluster that has lost a host will get another.
	share := tuning.PoolerConnections(profile.MaxConnections, len(h.ClientHosts()))
	h.PoolerConnections = min(share, cmp.Or(h.PoolerConnections, share))
	if h.Pooler {
		own := []string{hostfile.HostOf(c.PostgreSQL.ConnectAddress), "localhost", "127.0.0.1"}
		h.PoolerNames = slices.Concat(own, c.Pgha.TLS.Hosts, config.Clients{VIP: h.VIP, DNSName: h.DNSName}.Names())
	}
	return c, nil
}

func addsPooler(old, next *hostfile.Host) bool { return next.Pooler && (old == nil || !old.Pooler) }

func hasMoved(old, next *hostfile.Host) bool { return old != nil && old.Address != next.Address }
