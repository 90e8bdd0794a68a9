package setup

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/command/hostdir"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/hostfile"
)

// This file implements "pgha-agent recover". It only replaces the store and requests a manual failover; the agent's
// rules for a replaced store do the rest (docs/development/proofs.md, hazard 29).

const manualRecovery = `see "Recover without init" in /usr/share/doc/pgha/docs/how-to/etcd.md`

// recovery is the plan of the surviving host.
type recovery struct {
	cmd    command
	old    *hostfile.Host
	member *memberFacts
	// host has the present facts, and no other members: the lost hosts may return, with the old store.
	host *hostfile.Host
	// known holds the hosts of the cluster before the recovery.
	known []string
	// last is the state in the local etcd, which may have missed the last changes. It is empty if it could not be read.
	last *cluster.State
	loss string // the commits that may be lost, as sentences
}

// Recover makes this host the primary of a cluster whose other hosts are permanently lost. It uses Config, Format and
// Force of o.
func Recover(ctx context.Context, o Options, console Console) error {
	r, err := newRecovery(o, console)
	if err != nil {
		return err
	}
	changes, err := r.prepare(ctx)
	if err != nil {
		return err
	}
	h := r.host
	changes = append(changes,
		change{"Made " + h.Name + " the leader.", r.promote},
		change{"Recorded the recovery in the audit trail.", r.record})
	if err := r.cmd.perform(ctx, changes); err != nil {
		return err
	}
	r.cmd.flags.Force = false // it has confirmed only the plan
	if _, err := r.cmd.apply(ctx, r.old, recoverHost(r.old, r.member)); err != nil {
		fmt.Fprintf(console.Err, "Warning: %v\n", err) // it must not hide the token
	}
	if o.Format == "json" {
		return json.NewEncoder(console.Out).Encode(map[string]any{
			"cluster": h.Cluster, "leader": h.Name, "possible_loss": r.loss, "token": h.Token(),
		})
	}
	_, err = fmt.Fprint(console.Out, tokenSteps(
		h.Name+" is the only copy. Until a standby is back, its commits are lost if it fails.\n"+
			"Run this on two new hosts, one after the other, or on a lost host that has returned.", " --join", h.Token()))
	return err
}

// recoverHost is the transition that ends a recovery: the description then has only this host.
func recoverHost(old *hostfile.Host, member *memberFacts) *transition {
	h := storedHost(old, member)
	dropOtherHosts(h)
	return &transition{host: h, extent: filesOnly}
}

func dropOtherHosts(h *hostfile.Host) {
	h.Hosts = []string{h.Address}
	h.Members = nil
	h.WitnessHost = ""
}

func newRecovery(o Options, console Console) (*recovery, error) {
	if err := o.validate(); err != nil {
		return nil, err
	}
	if os.Geteuid() != 0 || !hasSystemd() {
		return nil, errhint.With(errors.New("the recovery needs root and systemd"), "run it as root, or %s", manualRecovery)
	}
	old, dir, err := loadServer(o.Config, manualRecovery)
	if err != nil {
		return nil, err
	}
	member, err := observeMember(old)
	if err != nil {
		return nil, err
	}
	h := member.present(old)
	switch {
	case !h.Voter:
		return nil, errhint.With(errors.New("this host runs no etcd"),
			"run the command on a host that does, or %s", manualRecovery)
	case !hostdir.Exists(filepath.Join(h.DataDir, "PG_VERSION")):
		return nil, errhint.With(fmt.Errorf("%s has no database", h.DataDir),
			"restore a backup instead: see /usr/share/doc/pgha/docs/how-to/disaster-recovery.md")
	}
	known := h.Hosts
	if len(h.Hosts) == 1 { // a recovery may have been interrupted
		known = slices.Concat(h.Hosts, h.Seeds)
	}
	dropOtherHosts(h)
	cmd := command{flags: o, console: console, dir: dir}
	return &recovery{cmd: cmd, old: old, member: member, host: h, known: known}, nil
}

func (r *recovery) load(ctx context.Context) (state *cluster.State, err error) {
	err = withCluster(r.host, func(c *admin.Client, _ dcs.Store) (err error) {
		state, err = c.Load(ctx)
		return err
	})
	return state, err
}

// prepare runs the checks and requests the confirmation. It returns the changes that replace the store, or none if an
// interrupted run has made them.
func (r *recovery) prepare(ctx context.Context) ([]change, error) {
	h := r.host
	console := r.cmd.console
	fmt.Fprintln(console.Err, "Checking etcd and the other hosts...")
	if state, err := r.load(ctx); err == nil {
		return nil, r.checkResumes(state)
	}
	var snapshot dcs.Snapshot
	keeps := "the cluster's settings, accounts and audit trail"
	if err := runSelf(ctx, EtcdCommand, EtcdRequest{}, &snapshot); err != nil {
		fmt.Fprintf(console.Err, "Warning: %.300s\n", strings.SplitN(err.Error(), "\n", 2)[0])
		keeps = "the settings that the agent has saved. Accounts and the audit trail are lost"
	}
	if err := snapshot.CheckFormat(); err != nil {
		return nil, err
	}
	r.last = cluster.Decode(snapshot, h.Cluster)
	status, err := r.localStatus(ctx)
	if err != nil {
		return nil, errhint.With(fmt.Errorf("could not query the agent of this host: %w", err),
			"start it: systemctl start pgha-agent")
	}
	others := r.otherAddresses()
	if err := checkUnreachable(ctx, others); err != nil {
		return nil, err
	}
	r.loss = possibleLoss(h.Name, r.last, status)
	if h.HasBackups() && r.last.LeaderEpoch.Holder != h.Name {
		r.loss += "\nBefore its promotion, it also replays any later WAL that the archive delivers."
	}
	kept := filepath.Join(r.member.config.Pgha.Etcd.DataDir, "etcd.before-"+time.Now().UTC().Format("20060102T150405"))
	fmt.Fprintf(console.Err, `etcd has no quorum, and no other host responds (%s).

Plan:
  Create an etcd of one member, with %s.
  Keep the old etcd data in %s.
  Make %s the primary, and let it commit without a standby until one is back.

%s

Warning: a network failure looks the same from here. Make sure that the other hosts are off.
If they run while no member can connect to their port 8008, they elect a second primary, whose
commits this cluster lacks. Keep that port reachable in the firewalls.
`, strings.Join(hostsOf(others), ", "), keeps, kept, h.Name, r.loss)
	if err := r.cmd.flags.confirm(console); err != nil {
		return nil, err
	}
	// The answer may have taken a while.
	if err := checkUnreachable(ctx, others); err != nil {
		return nil, err
	}
	return []change{
		{"Stopped pgha-etcd.", stopEtcdNow},
		{"Created a new etcd. The old data is in " + kept + ".", func(ctx context.Context) error {
			return runSelf(ctx, EtcdCommand, EtcdRequest{Keys: r.newKeys(), KeepAs: kept}, nil)
		}},
		systemctlChange("Started pgha-etcd.", "enable", "--now", "pgha-etcd"),
	}, nil
}

// checkResumes accepts a store with a quorum only if it is that of an unfinished recovery.
func (r *recovery) checkResumes(state *cluster.State) error {
	var unfinished bool
	r.loss, unfinished = recoveryKey.In(state.Snapshot)
	if !unfinished || slices.ContainsFunc(state.Members, func(m cluster.Member) bool { return m.Name != r.host.Name }) {
		return errhint.With(errors.New("etcd has a quorum, so there is nothing to recover; nothing was changed"),
			"see pghactl list; to add or replace a host, run the command that pgha-agent init prints, with --join")
	}
	return nil
}

// otherAddresses returns the addresses of etcd, the agent and PostgreSQL on all other known hosts.
func (r *recovery) otherAddresses() (addresses []string) {
	hosts := slices.Clone(r.known)
	var urls []string
	for _, m := range r.last.Members {
		urls = append(urls, m.APIURL)
	}
	for _, m := range r.last.Failsafe {
		urls = append(urls, m.APIURL)
	}
	for _, text := range urls {
		if u, err := url.Parse(text); err == nil && u.Hostname() != "" {
			hosts = append(hosts, u.Hostname())
		}
	}
	hosts = slices.DeleteFunc(slices.Compact(slices.Sorted(slices.Values(hosts))),
		func(host string) bool { return host == r.host.Address })
	return slices.Concat(
		hostfile.Endpoints(hosts, hostfile.EtcdPeerPort),
		hostfile.Endpoints(hosts, hostfile.RESTPort),
		hostfile.Endpoints(hosts, r.host.Port))
}

func hostsOf(addresses []string) []string {
	hosts := map[string]bool{}
	for _, address := range addresses {
		hosts[hostfile.HostOf(address)] = true
	}
	return slices.Sorted(maps.Keys(hosts))
}

// checkUnreachable fails if any of the addresses accepts a connection. An etcd without a quorum may serve no request.
func checkUnreachable(ctx context.Context, addresses []string) error {
	open := slices.DeleteFunc(parallel.Map(addresses, func(address string) string {
		conn, err := (&net.Dialer{Timeout: requestTimeout / 2}).DialContext(ctx, "tcp", address)
		if err != nil {
			return ""
		}
		_ = conn.Close() // nothing was sent
		return address
	}), func(address string) bool { return address == "" })
	if len(open) == 0 {
		return ctx.Err()
	}
	return errhint.With(fmt.Errorf("another host responds at %s; nothing was changed", strings.Join(open, ", ")),
		"start pgha-etcd on all remaining hosts, which may restore the quorum\n"+
			"otherwise, recover on the host with the most WAL (pghactl list), and switch the others off first")
}
