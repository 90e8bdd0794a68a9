package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"
)

// WaitReady waits until the cluster is ready for a fault, and returns the primary. All of these hold in one observation:
//
//   - One member is the primary. All other running members stream from it, and have published that.
//   - In a synchronous mode, the set of standbys is published and complete, and PostgreSQL obeys it.
//   - Every agent has applied the current dynamic configuration, or reports why it cannot.
//
// StartWriter adds the last condition: it returns when all of the writer's sessions are connected.
func (c *Cluster) WaitReady(ctx context.Context, timeout time.Duration) (*Member, error) {
	var primary *Member
	err := c.WaitFor(ctx, timeout, "a ready cluster", func(ctx context.Context) (bool, string) {
		var err error
		primary, err = c.ready(ctx)
		return err == nil, fmt.Sprint(err)
	})
	return primary, err
}

func (c *Cluster) ready(ctx context.Context) (*Member, error) {
	running := slices.DeleteFunc(slices.Clone(c.Members), func(m *Member) bool { return !m.Running() })
	standbys := len(running) - 1
	// An agent's status can be older than a fault, so PostgreSQL must confirm the replication.
	primary, err := c.healthy(ctx, standbys)
	if err != nil {
		return nil, err
	}
	if standbys > 0 {
		if err := c.checkSynchronous(ctx, primary, standbys); err != nil {
			return nil, err
		}
	}
	_, revision, err := c.get(ctx, "config")
	if err != nil {
		return nil, err
	}
	for _, m := range running {
		if err := m.checkReady(ctx, m == primary, revision); err != nil {
			return nil, fmt.Errorf("%s: %w", m.Name, err)
		}
	}
	return primary, nil
}

// WaitHealthy waits for a primary with n streaming standbys that are registered in the store, and returns the primary.
// It is for a cluster that still has a fault. Before a fault, use WaitReady.
func (c *Cluster) WaitHealthy(ctx context.Context, n int, timeout time.Duration) (*Member, error) {
	var primary *Member
	err := c.WaitFor(ctx, timeout, fmt.Sprintf("a primary with %d streaming standbys", n), func(ctx context.Context) (bool, string) {
		var err error
		primary, err = c.healthy(ctx, n)
		return err == nil, fmt.Sprint(err)
	})
	return primary, err
}

func (c *Cluster) healthy(ctx context.Context, standbys int) (*Member, error) {
	primary := c.Primary(ctx)
	if primary == nil {
		return nil, errors.New("no primary")
	}
	streaming, err := primary.SQL(ctx,
		"SELECT string_agg(application_name, ' ' ORDER BY application_name) FROM pg_stat_replication WHERE state = 'streaming'")
	if err != nil {
		return nil, err
	}
	passing := 0
	var lost []string
	for _, m := range c.Others(primary) {
		if !slices.Contains(strings.Fields(streaming), m.Name) || m.Code(ctx, "/replica") != http.StatusOK {
			continue
		}
		if value, err := c.Get(ctx, "members/"+m.Name); err != nil || value == "" || m.etcd.starting(ctx) {
			lost = append(lost, m.Name) // its lease expired while it was frozen, or its host has just booted
			continue
		}
		passing++
	}
	if passing < standbys {
		return nil, fmt.Errorf("primary %s, streaming: %s, passing /replica: %d, not in the store: %v",
			primary.Name, streaming, passing, lost)
	}
	return primary, nil
}

// checkSynchronous checks that commits wait for as many standbys as the mode requires. Until then, an acknowledged row
// may exist only on the primary.
func (c *Cluster) checkSynchronous(ctx context.Context, primary *Member, standbys int) error {
	switch c.Options.Mode {
	case Quorum:
		return c.checkVoters(ctx, standbys)
	case Synchronous:
		return c.checkVoters(ctx, 1)
	case AnyOne:
		n, err := primary.SQL(ctx, "SELECT count(*) FROM pg_stat_replication WHERE sync_state IN ('sync', 'quorum')")
		if n == "0" {
			return errors.New("no synchronous standby")
		}
		return err
	case Asynchronous:
	}
	return nil
}

// WaitVoters waits until the sync key lists exactly want standbys.
func (c *Cluster) WaitVoters(ctx context.Context, want int, timeout time.Duration) error {
	return c.WaitFor(ctx, timeout, "the sync key", func(ctx context.Context) (bool, string) {
		err := c.checkVoters(ctx, want)
		return err == nil, fmt.Sprint(err)
	})
}

func (c *Cluster) checkVoters(ctx context.Context, want int) error {
	text, err := c.Get(ctx, "sync")
	if err != nil {
		return err
	}
	var key struct {
		Standbys string `json:"sync_standby"`
	}
	err = json.Unmarshal([]byte(text), &key)
	if err != nil || len(strings.FieldsFunc(key.Standbys, func(r rune) bool { return r == ',' })) != want {
		return fmt.Errorf("want %d standbys in the sync key, got %q", want, text)
	}
	return nil
}

// checkReady checks the member's key, by which pghactl decides, and the status of its agent.
func (m *Member) checkReady(ctx context.Context, primary bool, configRevision int64) error {
	text, err := m.c.Get(ctx, "members/"+m.Name)
	if err != nil {
		return err
	}
	var key struct {
		ReplicationState string          `json:"replication_state"`
		Pgha             json.RawMessage `json:"pgha"`
	}
	if err := json.Unmarshal([]byte(text), &key); err != nil {
		return fmt.Errorf("member key %q: %w", text, err)
	}
	if key.Pgha == nil { // Patroni has no such status, and an old one does not publish the replication state
		return nil
	}
	if !primary && key.ReplicationState != "streaming" {
		return fmt.Errorf("has not published that it streams: %s", text)
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	response, err := m.HTTP(ctx, http.MethodGet, "/pgha/status", nil)
	if err != nil || response.Code == http.StatusUnauthorized { // pgha.require_login hides the status
		return err
	}
	var status agentStatus
	if err := json.Unmarshal([]byte(response.Body), &status); err != nil {
		return fmt.Errorf("status %d %q: %w", response.Code, response.Body, err)
	}
	return status.check(configRevision)
}

// agentStatus is the part of GET /pgha/status that decides whether an agent is ready.
type agentStatus struct {
	Pause bool `json:"pause"`
	Pgha  struct {
		ConfigRevision int64 `json:"config_revision"`
	} `json:"pgha"`
	Loop struct {
		Problems []struct {
			Code string `json:"code"`
		} `json:"problems"`
	} `json:"loop"`
	// Sync is nil except on the leader of a synchronous cluster.
	Sync *struct {
		Applied string `json:"applied"`
	} `json:"sync"`
}

func (s agentStatus) check(configRevision int64) error {
	if s.Pause { // the agent need not change anything
		return nil
	}
	for _, p := range s.Loop.Problems {
		switch p.Code {
		case "dynamic_config_rejected", "parameter_rejected", "disk_full", "disk_read_only": // no reload can succeed
			return nil
		}
	}
	if s.Pgha.ConfigRevision < configRevision {
		return fmt.Errorf("has applied revision %d of the configuration, want %d", s.Pgha.ConfigRevision, configRevision)
	}
	if s.Sync != nil && s.Sync.Applied != "yes" {
		return fmt.Errorf("synchronous standbys applied: %s", s.Sync.Applied)
	}
	return nil
}
