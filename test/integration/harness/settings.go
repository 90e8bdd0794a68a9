//go:build integration

package harness

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// ArchiveTo creates a directory that PostgreSQL can write to, and returns the parameters that archive WAL there.
func ArchiveTo(t *testing.T, dir string) map[string]any {
	t.Helper()
	for d, mode := range map[string]os.FileMode{dir: 0o777, filepath.Dir(dir): 0o755, filepath.Dir(filepath.Dir(dir)): 0o755} {
		if err := errors.Join(os.MkdirAll(d, mode), os.Chmod(d, mode)); err != nil {
			t.Fatal(err)
		}
	}
	return map[string]any{"archive_mode": "on", "archive_command": "cp %p " + dir + "/%f"}
}

// Reload makes the member's agent reload its configuration file.
func (s *Scenario) Reload(m *cluster.Member) {
	s.Helper()
	resp, err := m.HTTP(s.Ctx, http.MethodPost, "/reload", nil)
	s.Must(err)
	if resp.Code != http.StatusAccepted {
		s.Fatalf("reload of %s: got %v, want 202", m.Name, resp)
	}
}

func Parameters(values map[string]any) map[string]any {
	return map[string]any{"postgresql": map[string]any{"parameters": values}}
}

// WaitSetting waits until SHOW returns the wanted value on the member.
func (s *Scenario) WaitSetting(m *cluster.Member, name, want string) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, RecoveryTimeout, fmt.Sprintf("%s = %s on %s", name, want, m.Name),
		func(ctx context.Context) (bool, string) {
			got, err := m.SQL(ctx, "SHOW "+name)
			return err == nil && got == want, fmt.Sprint(got, err)
		}))
}

var failsafeOff = regexp.MustCompile(`(?m)^patroni_failsafe_mode_enabled\{.*\} 0$`)

// DisableFailsafe turns failsafe mode off and waits until every member has applied the change.
func (s *Scenario) DisableFailsafe() {
	s.Helper()
	s.Patch(map[string]any{"failsafe_mode": false})
	s.Must(s.WaitFor(s.Ctx, ShortTimeout, "failsafe mode to be off on all members", func(ctx context.Context) (bool, string) {
		for _, m := range s.Members {
			resp, err := m.HTTP(ctx, "GET", "/metrics", nil)
			if err != nil || !failsafeOff.MatchString(resp.Body) {
				return false, fmt.Sprint(m.Name, err)
			}
		}
		return true, ""
	}))
}

// Patch changes the cluster's dynamic configuration through the first member.
func (s *Scenario) Patch(change map[string]any) {
	s.Helper()
	s.PatchVia(s.Members[0], change)
}

func (s *Scenario) PatchVia(m *cluster.Member, change map[string]any) {
	s.Helper()
	s.Must(s.WaitFor(s.Ctx, ShortTimeout, "PATCH /config", func(ctx context.Context) (bool, string) {
		resp, err := m.HTTP(ctx, "PATCH", "/config", change)
		return err == nil && resp.Code == 200, fmt.Sprint(resp, err)
	}))
}

const WALSegmentSize = 16 << 20

// LongReplicationTimeouts returns parameters that keep a standby connected while a test suspends its WAL sender or
// receiver. With pgha's defaults, both ends disconnect after 5 s.
func LongReplicationTimeouts() map[string]any {
	return map[string]any{"wal_sender_timeout": "60s", "wal_receiver_timeout": "60s"}
}

// NeverIdleRecovery returns parameters with which each attempt to read WAL takes longer than the retry interval, as it
// does with a large incomplete record, a slow archive or a busy host. PostgreSQL then never waits between attempts.
func NeverIdleRecovery() map[string]any {
	return map[string]any{"wal_retrieve_retry_interval": "1ms"}
}

// TurnOffQuorumCommit makes a running cluster asynchronous.
func (s *Scenario) TurnOffQuorumCommit() {
	s.Helper()
	s.Patch(map[string]any{"synchronous_mode": false})
	s.Options.Mode = cluster.Asynchronous
	s.WaitSetting(s.WaitStable(), "synchronous_standby_names", "")
}

// AddRewindRole is an Options.Config that makes pg_rewind connect as the role rewinder instead of the superuser.
func AddRewindRole(_ string, config map[string]any) {
	role := cluster.Section(config, "postgresql", "authentication", "rewind")
	role["username"], role["password"] = "rewinder", "rewind-secret"
}

// StallTimeout is the pgha.stall_timeout of these tests.
const StallTimeout = 8 * time.Second

func (s *Scenario) SetStallTimeout(d time.Duration) {
	s.Helper()
	s.Patch(map[string]any{"pgha": map[string]any{"stall_timeout": int(d.Seconds())}})
}

// NewStallScenario starts a cluster with a proxy and with StallTimeout.
func NewStallScenario(t *testing.T, o cluster.Options) *Scenario {
	t.Helper()
	o.HAProxy = true
	s := New(t, o)
	s.SetStallTimeout(StallTimeout)
	return s
}

// AllowUnprotected lets a primary whose standbys are gone commit alone, as pghactl list advises.
func (s *Scenario) AllowUnprotected(primary *cluster.Member) {
	s.Helper()
	s.WaitOutput("commits are blocked", "list")
	s.CtlSucceeds("allow-unprotected", "--force")
	s.WaitSetting(primary, "synchronous_standby_names", "")
}

// LongTTL is the default TTL. An event within a third of it cannot have waited for the lease to expire.
const LongTTL = 30 * time.Second

// DisableSynchronousMode makes a running cluster asynchronous.
func (s *Scenario) DisableSynchronousMode(primary *cluster.Member) {
	s.Helper()
	s.Patch(map[string]any{"synchronous_mode": false})
	s.Options.Mode = cluster.Asynchronous
	s.Must(s.WaitFor(s.Ctx, RecoveryTimeout, "the sync key to be removed", func(ctx context.Context) (bool, string) {
		text, err := s.Get(ctx, "sync")
		return err == nil && text == "", fmt.Sprint(text, err)
	}))
	s.WaitSyncNames(primary, "")
}
