package setup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/admin/cluster"
	"github.com/pgha/pgha/internal/admin/history"
	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/api/client"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/parallel"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/internal/dcs/storekey"
	"github.com/pgha/pgha/internal/migrate"
)

// This file implements "pgha-agent recover". It only replaces the store and requests a manual failover; the agent's
// rules for a replaced store do the rest (docs/development/proofs.md, hazard 29).

// EtcdCommand is the argument with which the agent's program serves an EtcdRequest. Root does not open etcd's files.
const EtcdCommand = "recover-etcd"

// EtcdRequest replaces the local etcd by a new one with Keys, and moves its data to KeepAs. The zero value requests the
// dcs.Snapshot in its files instead.
type EtcdRequest struct {
	Keys   map[string][]byte
	KeepAs string
}

const (
	// recoveryKey exists from the creation of the new store until the recovery is complete. It has the possible loss.
	recoveryKey storekey.Key[string] = "pgha/recovery"
	// promotionTimeout includes the replay of the remaining WAL.
	promotionTimeout = 15 * time.Minute
	manualRecovery   = `see "Recover without init" in /usr/share/doc/pgha/docs/how-to/etcd.md`
)

// survivesRecovery reports whether a key is copied to the new store. The keys of the election must not be: they may be
// outdated, and they refer to revisions of the old store.
func survivesRecovery(key string) bool {
	return strings.HasPrefix(key, "pgha/archive/") || migrate.IsOldHistory(key) || slices.Contains([]string{
		dcs.KeyConfig, dcs.KeyFormat, string(history.Key),
		"pgha/accounts", "pgha/backup", "pgha/password_versions", "pgha/restore_ids", "pgha/token_rotation",
		"pgha/signed_out",
	}, key)
}

// recovery is the plan of the surviving host.
type recovery struct {
	*plan
	// known holds the hosts of the cluster before the recovery.
	known []string
	// last is the state in the local etcd, which may have missed the last changes. It is empty if it could not be read.
	last *cluster.State
	loss string // the commits that may be lost, as sentences
}

// localStatus describes the end of this host's WAL.
type localStatus struct {
	Xlog api.Position `json:"xlog"`
	// written is the time of the newest WAL file, which is also known while PostgreSQL is down.
	written time.Time
}

// Recover makes this host the primary of a cluster whose other hosts are permanently lost. It uses Config, Format and
// Force of o.
func Recover(ctx context.Context, o Options, console Console) error {
	r, err := newRecovery(o)
	if err != nil {
		return err
	}
	changes, err := r.prepare(ctx, console)
	if err != nil {
		return err
	}
	changes = append(changes,
		change{"Made " + r.Name + " the leader.", func() error { return r.promote(ctx, console) }},
		change{"Recorded the recovery in the audit trail.", func() error { return r.record(ctx) }})
	if err := r.apply(changes, console); err != nil {
		return err
	}
	// The description now has only this host. A failure to store it must not hide the token.
	r.old.Hosts, r.old.Members = r.Hosts, nil
	r.old.WitnessHost = ""
	r.flags.Force = false // it has confirmed only the plan
	if _, err := r.repair(ctx, console); err != nil {
		fmt.Fprintf(console.Err, "Warning: %v\n", err)
	}
	token := r.token()
	if o.Format == "json" {
		return json.NewEncoder(console.Out).Encode(map[string]any{
			"cluster": r.Cluster, "leader": r.Name, "possible_loss": r.loss, "token": token,
		})
	}
	_, err = fmt.Fprint(console.Out, tokenSteps(
		r.Name+" is the only copy. Until a standby is back, its commits are lost if it fails.\n"+
			"Run this on two new hosts, one after the other, or on a lost host that has returned.", " --join", token))
	return err
}

func newRecovery(o Options) (*recovery, error) {
	if err := o.validate(); err != nil {
		return nil, err
	}
	if os.Geteuid() != 0 || !hasSystemd() {
		return nil, errhint.With(errors.New("the recovery needs root and systemd"), "run it as root, or %s", manualRecovery)
	}
	h, err := loadServer(o.Config, manualRecovery)
	if err != nil {
		return nil, err
	}
	p, err := existingPlan(o, h)
	switch {
	case err != nil:
		return nil, err
	case !p.Voter:
		return nil, errhint.With(errors.New("this host runs no etcd"),
			"run the command on a host that does, or %s", manualRecovery)
	case !exists(filepath.Join(p.DataDir, "PG_VERSION")):
		return nil, errhint.With(fmt.Errorf("%s has no database", p.DataDir),
			"restore a backup instead: see /usr/share/doc/pgha/docs/how-to/disaster-recovery.md")
	}
	r := &recovery{plan: p, known: p.Hosts}
	if len(p.Hosts) == 1 { // a recovery may have been interrupted
		r.known = slices.Concat(p.Hosts, p.Seeds)
	}
	// The lost hosts may return, with the old store.
	p.Hosts, p.Members = []string{p.Address}, nil
	p.WitnessHost = ""
	return r, nil
}

func (r *recovery) load(ctx context.Context) (state *cluster.State, err error) {
	err = r.withCluster(func(c *admin.Client, _ dcs.Store) (err error) {
		state, err = c.Load(ctx)
		return err
	})
	return state, err
}

// prepare runs the checks and requests the confirmation. It returns the changes that replace the store, or none if an
// interrupted run has made them.
func (r *recovery) prepare(ctx context.Context, console Console) ([]change, error) {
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
	r.last = cluster.Decode(snapshot, r.Cluster)
	status, err := r.localStatus(ctx)
	if err != nil {
		return nil, errhint.With(fmt.Errorf("could not query the agent of this host: %w", err),
			"start it: systemctl start pgha-agent")
	}
	others := r.otherAddresses()
	if err := checkUnreachable(ctx, others); err != nil {
		return nil, err
	}
	r.loss = possibleLoss(r.Name, r.last, status)
	if len(r.backupSection()) > 0 && r.last.LeaderEpoch.Holder != r.Name {
		r.loss += "\nBefore its promotion, it also replays any later WAL that the archive delivers."
	}
	kept := filepath.Join(r.config.Pgha.Etcd.DataDir, "etcd.before-"+time.Now().UTC().Format("20060102T150405"))
	fmt.Fprintf(console.Err, `etcd has no quorum, and no other host responds (%s).

Plan:
  Create an etcd of one member, with %s.
  Keep the old etcd data in %s.
  Make %s the primary, and let it commit without a standby until one is back.

%s

Warning: a network failure looks the same from here. Make sure that the other hosts are off.
If they run while no member can connect to their port 8008, they elect a second primary, whose
commits this cluster lacks. Keep that port reachable in the firewalls.
`, strings.Join(hostsOf(others), ", "), keeps, kept, r.Name, r.loss)
	if err := r.flags.confirm(console); err != nil {
		return nil, err
	}
	// The answer may have taken a while.
	if err := checkUnreachable(ctx, others); err != nil {
		return nil, err
	}
	return []change{
		{"Stopped pgha-etcd.", func() error { return stopEtcdNow(ctx) }},
		{"Created a new etcd. The old data is in " + kept + ".", func() error {
			return runSelf(ctx, EtcdCommand, EtcdRequest{Keys: r.newKeys(), KeepAs: kept}, nil)
		}},
		systemctl(ctx, "Started pgha-etcd.", "enable", "--now", "pgha-etcd"),
	}, nil
}

// checkResumes accepts a store with a quorum only if it is that of an unfinished recovery.
func (r *recovery) checkResumes(state *cluster.State) error {
	var unfinished bool
	r.loss, unfinished = recoveryKey.In(state.Snapshot)
	if !unfinished || slices.ContainsFunc(state.Members, func(m cluster.Member) bool { return m.Name != r.Name }) {
		return errhint.With(errors.New("etcd has a quorum, so there is nothing to recover; nothing was changed"),
			"see pghactl list; to add or replace a host, run the command that pgha-agent init prints, with --join")
	}
	return nil
}

// localStatus accepts any status code, because the response has a body in every state.
func (r *recovery) localStatus(ctx context.Context) (status localStatus, _ error) {
	files, _ := filepath.Glob(filepath.Join(r.DataDir, "pg_wal", strings.Repeat("[0-9A-F]", 24))) // a valid pattern
	for _, path := range files {
		if info, err := os.Lstat(path); err == nil && info.ModTime().After(status.written) {
			status.written = info.ModTime()
		}
	}
	agents, err := r.agents(requestTimeout)
	if err != nil {
		return status, err
	}
	defer agents.Close()
	response, err := agents.Do(ctx, http.MethodGet, client.AnyMemberAt(memberURL(r.Address)), "/patroni", nil)
	if err == nil {
		err = json.Unmarshal(response.Body, &status)
	}
	return status, err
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
		func(host string) bool { return host == r.Address })
	return slices.Concat(endpoints(hosts, etcdPeerPort), endpoints(hosts, restPort), endpoints(hosts, r.Port))
}

func hostsOf(addresses []string) []string {
	hosts := map[string]bool{}
	for _, address := range addresses {
		hosts[hostOf(address)] = true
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

// possibleLoss describes the acknowledged commits that a member may lack. It never promises that there are none,
// because the other hosts may have continued without this one.
func possibleLoss(name string, last *cluster.State, status localStatus) string {
	if earlier, ok := recoveryKey.In(last.Snapshot); ok && last.LeaderEpoch.Holder == "" {
		return earlier
	}
	leader, others := last.LeaderEpoch.Holder, "unless the others continued after losing contact with it"
	var text string
	switch standbys := last.Sync.Standbys; {
	case leader == name:
		return "Possible loss: none. " + name + " was the primary, and has all acknowledged commits,\n" +
			"unless the others elected another primary after losing contact with it."
	case leader == "":
		text = "unknown. The last role of " + name + " could not be read, so it may lack acknowledged commits."
	case !slices.Contains(standbys, name) || last.Sync.Leader != leader:
		text = name + " was an asynchronous standby of " + leader + ", and may lack acknowledged commits."
	case last.Sync.Quorum > 0:
		text = fmt.Sprintf("%s was one of %d quorum standbys of %s. It lacks the acknowledged commits\n"+
			"that only another standby had received.", name, len(standbys), leader)
	default:
		text = "none. " + name + " was a synchronous standby of " + leader + ", and has all acknowledged commits,\n" +
			others + "."
	}
	x := status.Xlog
	if end := max(x.Location, x.Received, x.Replayed); end != 0 {
		text += fmt.Sprintf("\nIts WAL ends at %s. Last replayed commit: %s.", end, *cmp.Or(x.ReplayedTimestamp, new("unknown")))
	} else if !status.written.IsZero() {
		text += "\nPostgreSQL is down. Its WAL was last written at " + status.written.UTC().Format(time.DateTime) + " UTC."
	}
	return "Possible loss: " + text
}

// newKeys returns the content of the new store. The lost members count as removed until they register again.
func (r *recovery) newKeys() map[string][]byte {
	keys := map[string][]byte{}
	for _, kv := range r.last.Snapshot.KVs {
		if survivesRecovery(kv.Key) {
			keys[kv.Key] = kv.Value
		}
	}
	if settings, ok := keys[dcs.KeyConfig]; ok {
		keys[dcs.KeyConfig] = config.WithServers(settings, 1)
	}
	removed, _ := cluster.RemovedMembers.In(r.last.Snapshot)
	removed = append(removed, r.last.MissingMembers()...)
	for _, m := range r.last.Members {
		if m.Name != r.Name {
			removed = append(removed, m.Name)
		}
	}
	keys[string(cluster.RemovedMembers)], _ = json.Marshal(removed) //nolint:errchkjson // strings always encode
	keys[string(recoveryKey)], _ = json.Marshal(r.loss)             //nolint:errchkjson // as above
	return keys
}

// promote repeats promotionStep until this member accepts writes.
func (r *recovery) promote(ctx context.Context, console Console) error {
	fmt.Fprintf(console.Err, "Waiting for %s to accept writes, which can take a minute...\n", r.Name)
	ctx, cancel := context.WithTimeout(ctx, promotionTimeout)
	defer cancel()
	return r.withCluster(func(c *admin.Client, _ dcs.Store) error {
		for reported := time.Now(); ; {
			err := r.promotionStep(ctx, c)
			if err == nil {
				return nil
			}
			if time.Since(reported) > requestTimeout {
				reported = time.Now()
				fmt.Fprintf(console.Err, "  Not yet: %s\n", strings.SplitN(err.Error(), "\n", 2)[0])
			}
			if !wait.Sleep(ctx, time.Second) {
				return errhint.With(fmt.Errorf("could not promote %s: %w", r.Name, err), "see pghactl why")
			}
		}
	})
}

// promotionStep makes the next request that is needed. It returns nil once the leader passes its health check.
func (r *recovery) promotionStep(ctx context.Context, c *admin.Client) error {
	state, err := c.Load(ctx)
	if err != nil {
		return err
	}
	if _, registered := state.Find(r.Name); !registered {
		return errors.New("the agent has not registered in the new etcd")
	}
	if !state.Leader.Present {
		if !state.Failover.IsZero() {
			return errors.New("the failover is in progress")
		}
		_, err := c.Switchover(ctx, state, cluster.Move{Candidate: r.Name, Failover: true, Requester: "pgha-agent recover"}, 0)
		return cmp.Or(err, errors.New("the failover is in progress"))
	}
	if state.Config.StrictSync() && !state.Config.StandbyCluster && state.Sync.Waiver == "" {
		if _, err := c.AllowUnprotected(ctx, state); err != nil {
			return err
		}
	}
	path := "/primary"
	if state.Config.StandbyCluster {
		path = "/leader"
	}
	_, err = call[any](ctx, r.host, requestTimeout, r.Address, path, nil)
	return err
}

func (r *recovery) record(ctx context.Context) error {
	return r.withCluster(func(_ *admin.Client, store dcs.Store) error {
		if err := history.Record(ctx, store, "recover from the loss of etcd's majority", r.loss); err != nil {
			return err
		}
		ctx, cancel := context.WithTimeout(ctx, requestTimeout)
		defer cancel()
		_, err := store.Apply(ctx, dcs.Txn{Then: []dcs.Op{{Key: string(recoveryKey), Delete: true}}})
		return err
	})
}
