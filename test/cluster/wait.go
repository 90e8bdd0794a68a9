package cluster

import (
	"context"
	"fmt"
	"path/filepath"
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

// WaitRole waits until the member passes the health check of a role, such as primary, replica or sync.
func (c *Cluster) WaitRole(ctx context.Context, m *Member, role string, timeout time.Duration) error {
	return c.WaitFor(ctx, timeout, m.Name+" to be "+role, func(ctx context.Context) (bool, string) {
		code := m.Code(ctx, "/"+role)
		return code == 200, fmt.Sprintf("/%s returns %d", role, code)
	})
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
