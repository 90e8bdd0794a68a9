package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// WaitFor waits until cond returns true. cond also returns the observed state. A timeout error includes the last state
// and a dump of the cluster.
func (c *Cluster) WaitFor(ctx context.Context, timeout time.Duration, what string, cond func(context.Context) (bool, string)) error {
	start := Mono()
	state, ok := poll(ctx, timeout, cond)
	if ok {
		return nil
	}
	return fmt.Errorf("waited %s for %s; last seen: %s\n%s",
		(Mono() - start).Round(time.Millisecond), what, state, c.Dump(context.WithoutCancel(ctx)))
}

// WaitPrimary waits until a member other than the excluded ones returns 200 for /primary and accepts writes, and
// returns it.
func (c *Cluster) WaitPrimary(ctx context.Context, timeout time.Duration, not ...*Member) (*Member, error) {
	var primary *Member
	candidates := c.Others(not...)
	err := c.WaitFor(ctx, timeout, "a primary among "+names(candidates), func(ctx context.Context) (bool, string) {
		var seen strings.Builder
		for _, m := range candidates {
			code := m.Code(ctx, "/primary")
			fmt.Fprintf(&seen, "%s: /primary %d", m.Name, code)
			if code == 200 {
				readOnly, err := m.SQL(ctx, "SHOW transaction_read_only")
				if err == nil && readOnly == "off" {
					primary = m
					return true, m.Name
				}
				fmt.Fprintf(&seen, " (read only: %q, %v)", readOnly, err)
			}
			seen.WriteString("; ")
		}
		return false, seen.String()
	})
	return primary, err
}

// Primary returns the member that currently returns 200 for /primary, or nil.
func (c *Cluster) Primary(ctx context.Context) *Member {
	for _, m := range c.Members {
		if m.Code(ctx, "/primary") == 200 {
			return m
		}
	}
	return nil
}

// WaitHealthy waits for a primary with n streaming standbys that are registered in the store, and returns the primary.
func (c *Cluster) WaitHealthy(ctx context.Context, n int, timeout time.Duration) (*Member, error) {
	var primary *Member
	err := c.WaitFor(ctx, timeout, fmt.Sprintf("a primary with %d streaming standbys", n), func(ctx context.Context) (bool, string) {
		m := c.Primary(ctx)
		if m == nil {
			return false, "no primary"
		}
		streaming, err := m.SQL(
			ctx,
			"SELECT string_agg(application_name, ' ' ORDER BY application_name) FROM pg_stat_replication WHERE state = 'streaming'",
		)
		if err != nil {
			return false, err.Error()
		}
		state := fmt.Sprintf("primary %s, streaming: %s", m.Name, streaming)
		ready, lost := 0, []string(nil)
		for _, other := range c.Others(m) {
			if !slices.Contains(strings.Fields(streaming), other.Name) || other.Code(ctx, "/replica") != 200 {
				continue
			}
			if value, err := c.Get(ctx, "members/"+other.Name); err != nil || value == "" || other.etcd.starting(ctx) {
				lost = append(lost, other.Name) // its lease expired while it was frozen, or its host has just booted
				continue
			}
			ready++
		}
		primary = m
		return ready >= n, fmt.Sprintf("%s, passing /replica: %d, not in the store: %v", state, ready, lost)
	})
	return primary, err
}

// WaitSynchronous waits, in the synchronous modes, until commits on the primary wait for a standby. Before that, an
// acknowledged row may exist only on the primary.
func (c *Cluster) WaitSynchronous(ctx context.Context, primary *Member, timeout time.Duration) error {
	if c.Options.Mode == Asynchronous {
		return nil
	}
	if c.Options.Mode != AnyOne {
		return c.waitQuorumConfig(ctx, timeout)
	}
	return c.WaitFor(ctx, timeout, "a synchronous standby of "+primary.Name, func(ctx context.Context) (bool, string) {
		n, err := primary.SQL(ctx, "SELECT count(*) FROM pg_stat_replication WHERE sync_state IN ('sync', 'quorum')")
		if err != nil {
			return false, err.Error()
		}
		return n != "0", n + " synchronous standbys"
	})
}

// waitQuorumConfig waits until the sync key lists the number of standbys that the mode requires for the running
// members.
func (c *Cluster) waitQuorumConfig(ctx context.Context, timeout time.Duration) error {
	want := -1
	for _, m := range c.Members {
		if m.Running() {
			want++
		}
	}
	if c.Options.Mode == Synchronous {
		want = min(want, 1)
	}
	return c.WaitVoters(ctx, want, timeout)
}

// WaitVoters waits until the sync key lists exactly want standbys.
func (c *Cluster) WaitVoters(ctx context.Context, want int, timeout time.Duration) error {
	return c.WaitFor(ctx, timeout, fmt.Sprintf("%d standbys in the sync key", want), func(ctx context.Context) (bool, string) {
		text, err := c.Get(ctx, "sync")
		var key struct {
			Standbys string `json:"sync_standby"`
		}
		if err == nil {
			err = json.Unmarshal([]byte(text), &key)
		}
		names := strings.FieldsFunc(key.Standbys, func(r rune) bool { return r == ',' })
		return err == nil && len(names) == want, fmt.Sprint(text, err)
	})
}

// WaitRole waits until the member passes the health check of a role, such as primary, replica or sync.
func (c *Cluster) WaitRole(ctx context.Context, m *Member, role string, timeout time.Duration) error {
	return c.WaitFor(ctx, timeout, m.Name+" to be "+role, func(ctx context.Context) (bool, string) {
		code := m.Code(ctx, "/"+role)
		return code == 200, fmt.Sprintf("/%s returns %d", role, code)
	})
}

// WaitLog waits until the member's log has a line that contains all of the words.
func (c *Cluster) WaitLog(ctx context.Context, m *Member, timeout time.Duration, words ...string) error {
	what := fmt.Sprintf("a log line of %s with %q", m.Name, words)
	return c.WaitFor(ctx, timeout, what, func(context.Context) (bool, string) {
		return m.Logged(words...), "no such line"
	})
}

// MarkLogs makes WaitLog and Logged see only what is logged from now on.
func (c *Cluster) MarkLogs() {
	for _, m := range c.Members {
		if info, err := os.Stat(m.LogFile()); err == nil {
			m.logged = info.Size()
		}
	}
}

// Logged reports whether a line of the agent's log since the last MarkLogs contains all of the words, ignoring case.
func (m *Member) Logged(words ...string) bool {
	text, err := os.ReadFile(m.LogFile())
	if err != nil {
		return false
	}
	for line := range strings.SplitSeq(strings.ToLower(string(text[min(m.logged, int64(len(text))):])), "\n") {
		hit := true
		for _, word := range words {
			hit = hit && strings.Contains(line, strings.ToLower(word))
		}
		if hit {
			return true
		}
	}
	return false
}

// Dump returns a description of the cluster for diagnosing a failure.
func (c *Cluster) Dump(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	var b strings.Builder
	fmt.Fprintf(&b, "---- cluster in %s ----\n", c.Dir)
	for _, m := range c.Members {
		found, err := m.Processes(Agent | Fencers | Postmaster | EtcdProcess | Helper)
		fmt.Fprintf(&b, "== %s (%s): %s", m.Name, m.PG(), describeProcesses(found))
		if err != nil {
			fmt.Fprintf(&b, " (%v)", err)
		}
		fmt.Fprintf(&b, "\n-- /patroni: %s\n-- why: %s\n-- log:\n%s\n", m.brief(ctx, "/patroni"), m.Why(ctx), tail(m.LogFile(), 25))
		fmt.Fprintf(&b, "-- server log:\n%s\n", tail(filepath.Join(m.StateDir(), "postgres.log"), 15))
		if m.etcd != nil {
			fmt.Fprintf(&b, "-- etcd log:\n%s\n", tail(m.etcd.log, 5))
		}
	}
	b.WriteString("== etcd\n")
	b.WriteString(c.dumpKeys(ctx))
	if c.Proxy != nil {
		fmt.Fprintf(&b, "== haproxy\n%s\n", tail(c.Proxy.log, 5))
	}
	return b.String()
}

func (m *Member) brief(ctx context.Context, path string) string {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	response, err := m.HTTP(ctx, "GET", path, nil)
	if err != nil {
		return err.Error()
	}
	return fmt.Sprintf("%d %s", response.Code, response.Body)
}

func (c *Cluster) dumpKeys(ctx context.Context) string {
	if c.Etcd == nil || c.Etcd.client == nil && c.Etcd.store == nil {
		return "no client\n"
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	var b strings.Builder
	if c.Etcd.store != nil {
		snapshot, err := c.Etcd.store.Load(ctx)
		for _, kv := range snapshot.KVs {
			fmt.Fprintf(&b, "%s (rev %d, lease %x) = %.300s\n", kv.Key, kv.ModRevision, kv.Lease, kv.Value)
		}
		return fmt.Sprintf("%serror: %v\n", &b, err)
	}
	response, err := c.Etcd.read(ctx, "/service/", clientv3.WithPrefix())
	if err != nil {
		return err.Error() + "\n"
	}
	for _, kv := range response.Kvs {
		fmt.Fprintf(&b, "%s (rev %d, lease %x) = %.300s\n", kv.Key, kv.ModRevision, kv.Lease, kv.Value)
	}
	return b.String()
}

// Holds polls cond for the duration d and returns an error as soon as it is false.
func (c *Cluster) Holds(ctx context.Context, d time.Duration, what string, cond func(context.Context) (bool, string)) error {
	end := Mono() + d
	state, broken := poll(ctx, d+verifyTimeout, func(ctx context.Context) (bool, string) {
		if Mono() >= end {
			return true, ""
		}
		ok, now := cond(ctx)
		return !ok, "violated: " + now
	})
	if broken && state == "" {
		return nil
	}
	return fmt.Errorf("%s did not hold for %s: %s\n%s", what, d, state, c.Dump(context.WithoutCancel(ctx)))
}
