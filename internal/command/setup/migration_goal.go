package setup

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/command/lockstep"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/hostfile"
)

// changeGoal applies --rollback, --finish and --without. abandoned is set if no host had begun, so that there was nothing
// to undo.
func (w *watcher) changeGoal(ctx context.Context) (abandoned bool, _ error) {
	goal := w.migration.Goal
	if w.flags.Rollback {
		goal = lockstep.Back
	} else if w.flags.Finish {
		goal = lockstep.Finish
	}
	next := *w.migration
	next.follow(lockstep.Progress{Goal: goal, Without: w.flags.Without})
	hosts := append(w.query(ctx, &next), hostStatus{w.migration.status(), next.Host.Address, nil})
	abandoned = goal == lockstep.Back && !slices.ContainsFunc(hosts, func(h hostStatus) bool { return h.Reached > 0 })
	if !abandoned {
		if err := w.approve(ctx, goal, &next, hosts); err != nil {
			return false, err
		}
	}
	if err := systemctl(ctx, "stop", migrationUnit); err != nil { // it writes the same file
		return false, err
	}
	m, err := loadMigration()
	if m == nil {
		return true, err
	}
	if abandoned && m.Reached == 0 {
		fmt.Fprintln(w.console.Err, "The migration had not begun. Repeat this command on any other host that waits.")
		return true, forgetMigration(ctx)
	}
	if m.Goal == lockstep.Migrate || m.Goal == goal { // otherwise another host has set one meanwhile
		m.follow(next.Progress)
	}
	w.migration = m
	return false, m.save()
}

// approve checks the change from the present migration to next, and asks the operator.
func (w *watcher) approve(ctx context.Context, goal lockstep.Goal, next *migration, hosts []hostStatus) error {
	m := w.migration
	for _, address := range w.flags.Without {
		if err := w.checkLost(ctx, address, next); err != nil {
			return err
		}
	}
	if err := checkGoal(goal, hosts); err != nil {
		return err
	}
	if goal == m.Goal && len(w.flags.Without) == 0 {
		return nil
	}
	if goal == lockstep.Back && m.Goal == lockstep.Migrate && m.Done == forwardStepCount && !next.isAlone() {
		if err := next.checkWayBack(ctx); err != nil {
			return err
		}
	}
	for _, item := range goalPlan(goal, next) {
		fmt.Fprint(w.console.Err, wrapItem(item))
	}
	return w.flags.confirm(w.console)
}

// checkLost refuses to leave out a host that shows any sign of life. A host that the others have left behind only has to
// find that their migration has ended.
func (w *watcher) checkLost(ctx context.Context, address string, next *migration) error {
	h := next.Host
	if !slices.Contains(h.Hosts, address) || address == h.Address {
		return errhint.Flag("without", address, "not the address of another host", "use one of "+strings.Join(w.migration.others(), ", "))
	}
	if _, err := w.peers.Get(ctx, address); err == nil {
		return errhint.Flag("without", address, "that host takes part in the migration", "omit it")
	}
	_, stopped := next.postmaster()
	runsPrimary := stopped == nil && !next.isStandby()
	if next.Goal == lockstep.Back && next.isAlone() && !runsPrimary {
		return nil
	}
	for _, port := range []int{h.Port, hostfile.RESTPort} {
		conn, err := (&net.Dialer{Timeout: quickTimeout}).DialContext(ctx, "tcp", hostfile.HostPort(address, port))
		if err == nil {
			_ = conn.Close() // nothing was sent
			return errhint.Flag("without", address, fmt.Sprint("that host responds on port ", port),
				"run systemctl start "+migrationUnit+" there, or power it off")
		}
	}
	return nil
}

// checkGoal refuses a goal that the hosts could not reach safely.
func checkGoal(goal lockstep.Goal, hosts []hostStatus) error {
	const watch = "to watch it, run pgha-agent init --adopt"
	for _, host := range hosts {
		switch {
		case host.err != nil:
			return errhint.With(fmt.Errorf("could not reach the unit %s on %s: %w", migrationUnit, host.address, host.err),
				"start that host; if it is lost, add --without %s", host.address)
		case host.Goal > lockstep.Migrate && host.Goal != goal:
			return errhint.With(errors.New("the migration is already being ended in another way"), watch)
		case goal == lockstep.Finish && host.Goal != goal && host.Done < forwardStepCount:
			return errhint.With(fmt.Errorf("the migration is not complete on %s", host.address),
				watch+", with --without for a lost host")
		case goal == lockstep.Migrate && host.Reached <= stepStandbys:
			return errhint.With(errors.New("pgha does not run the cluster yet, and needs all hosts to begin"),
				"use --rollback in place of --adopt")
		}
	}
	return nil
}

// checkWayBack refuses to give back a cluster that the former manager would not recognize, or whose first host cannot lead.
// A rollback cannot be canceled.
func (m *migration) checkWayBack(ctx context.Context) error {
	h, err := hostdir.Of(m.Host.ConfigFile).LoadServer("")
	if m.Host.IsWitness() {
		return errhint.With(errors.New("a witness cannot check that the cluster may go back"), "run this command on a server")
	} else if err != nil {
		return err
	}
	member, err := observeRunningMember(ctx, h, machine{})
	if err != nil {
		return err
	}
	now := member.present(h)
	switch {
	case now.PGVersion != m.Host.PGVersion || now.DataDir != m.Host.DataDir:
		return errhint.With(errors.New("PostgreSQL was upgraded since the migration"), "there is no way back: run pgha-agent init --finish")
	case slices.ContainsFunc(now.ClientHosts(), func(address string) bool { return !slices.Contains(m.Host.Hosts, address) }):
		return errhint.With(errors.New("a host has joined since the migration"), "stop it, and run pghactl member remove")
	}
	return withCluster(h, func(c *admin.Client, _ dcs.Store) error {
		state, err := c.Load(ctx)
		if err != nil || slices.Contains(m.Without, m.Host.Hosts[0]) {
			return err
		}
		i := slices.IndexFunc(state.Members, func(member cluster.Member) bool {
			host, _ := member.HostPort()
			return host == m.Host.Hosts[0]
		})
		switch {
		case i < 0:
			return errhint.With(fmt.Errorf("the agent on %s is not running", m.Host.Hosts[0]), "start it")
		case state.Members[i].Name == state.Leader.Name:
			return nil
		}
		return checkSwitchover(ctx, c, state, cluster.Move{Leader: state.Leader.Name, Candidate: state.Members[i].Name})
	})
}

// goalPlan returns what the operator must accept.
func goalPlan(goal lockstep.Goal, m *migration) (items []string) {
	first := m.Host.Hosts[0]
	if len(m.Without) > 0 && !m.isAlone() {
		items = append(items, "Make sure that "+strings.Join(m.Without, " and ")+" is powered off, and stays off the network. "+
			"It could otherwise be a second primary, or take the virtual IP address.")
	}
	switch {
	case goal == lockstep.Finish:
		return append(items,
			"Each server restarts once, the primary after a switchover. Its configuration moves into the data directory.",
			"Debian's tools no longer list the servers, and apt purge does not delete them.",
			"There is no --rollback afterwards.")
	case goal != lockstep.Back:
		return items
	case slices.Contains(m.Without, first):
		items = append(items, "If "+first+" was the primary, another member replaces it. Commits that no standby has are lost.")
	default:
		items = append(items, first+" becomes the primary, if it is not. All data, backups and logical slots remain.")
	}
	return append(items, "Changes of the settings since the migration are lost.",
		"Clients of the proxy and the pooler are disconnected once.",
		fmt.Sprintf("There is no automatic failover for about %d s.", expectedNoFailover))
}
