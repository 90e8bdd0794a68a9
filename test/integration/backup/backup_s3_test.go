//go:build integration && backups

package backup

import (
	"context"
	"encoding/json"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/johannesboyne/gofakes3"
	"github.com/johannesboyne/gofakes3/backend/s3mem"

	"github.com/pgha/pgha/internal/admin/backupclient"
	"github.com/pgha/pgha/internal/api/backupapi"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/test/cluster"
	"github.com/pgha/pgha/test/integration/harness"
)

const s3Key, s3Secret = "test-access-key", "test-secret-8d1f"

// faultyS3 is an S3 server with TLS and one bucket, whose uploads can be rejected or stalled.
type faultyS3 struct {
	*httptest.Server
	// Uploads fail or stall if their path contains these strings. Nil injects no fault.
	deny, stall atomic.Pointer[string]
	hang        atomic.Bool  // stalls every request
	stalled     atomic.Int32 // the number of requests that are waiting
}

func newFaultyS3(t *testing.T) *faultyS3 {
	t.Helper()
	backend := s3mem.New()
	if err := backend.CreateBucket("backups"); err != nil {
		t.Fatal(err)
	}
	s, next := &faultyS3{}, gofakes3.New(backend).Server()
	s.Server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		hit := func(part *string) bool {
			return part != nil && r.Method == http.MethodPut && strings.Contains(r.URL.Path, *part)
		}
		switch {
		case hit(s.deny.Load()), !strings.Contains(r.Header.Get("Authorization"), s3Key):
			_, _ = io.Copy(io.Discard, r.Body)
			http.Error(w, "<Error><Code>AccessDenied</Code><AWSAccessKeyId>"+s3Key+"</AWSAccessKeyId></Error>", http.StatusForbidden)
		case hit(s.stall.Load()), s.hang.Load(): // until the client disconnects
			_, _ = io.Copy(io.Discard, r.Body)
			s.stalled.Add(1)
			defer s.stalled.Add(-1)
			<-r.Context().Done()
		default:
			next.ServeHTTP(w, r)
		}
	}))
	s.Config.ErrorLog = log.New(io.Discard, "", 0) // killed clients abort their handshakes
	s.StartTLS()
	t.Cleanup(func() {
		s.CloseClientConnections()
		s.Close()
	})
	return s
}

// options returns o with this server as the repository, and the credentials in the environment.
func (f *faultyS3) options(o cluster.Options) cluster.Options {
	o.Env = func(string) []string {
		return []string{"PGBACKREST_REPO1_S3_KEY=" + s3Key, "PGBACKREST_REPO1_S3_KEY_SECRET=" + s3Secret}
	}
	return harness.WithBackup(o, map[string]any{
		"to": "s3://backups/main?endpoint=" + f.Listener.Addr().String(),
		"pgbackrest": map[string]any{"global": map[string]any{
			"repo1-storage-verify-tls": "n", "compress-type": "lz4", "repo1-retention-full": 9,
		}},
	})
}

// backupOperations returns the operations that take a backup.
func backupOperations(s *harness.Scenario, m *cluster.Member) []feature.Record {
	s.Helper()
	var list struct{ Operations []feature.Record }
	response, err := m.HTTP(s.Ctx, http.MethodGet, feature.OperationsPath, nil)
	s.Must(err)
	s.Must(json.Unmarshal([]byte(response.Body), &list))
	return slices.DeleteFunc(list.Operations, func(r feature.Record) bool { return r.Kind != backupapi.Kind })
}

// interruptBackup starts a backup and calls fault while its upload is stalled. fault returns the leader afterwards.
// The result is the operations from that backup on, once exactly one more backup is in the repository.
func (f *faultyS3) interruptBackup(s *harness.Scenario, fault func(primary *cluster.Member) *cluster.Member) []feature.Record {
	s.Helper()
	primary := s.WaitStable()
	backups, operations := len(s.WaitBackups(1).Repos[0].Backups), len(backupOperations(s, primary))
	f.stall.Store(new("/bundle/"))
	s.MustPghactl("backup", "now", "--no-wait")
	s.Must(s.WaitFor(s.Ctx, harness.BackupTimeout, "a stalled upload", func(context.Context) (bool, string) { return f.stalled.Load() > 0, "" }))
	f.stall.Store(nil) // the upload that is stalled stays so
	if out, err := s.Pghactl("backup", "now"); err == nil || !strings.Contains(out, "is still running") {
		s.Errorf("a second backup was not refused: %v: %s", err, out)
	}
	primary = fault(primary)
	o := s.WaitBackups(backups + 1)
	if r := o.Repos[0]; len(r.Backups) != backups+1 || r.Window.NeedsBackup() || f.stalled.Load() != 0 {
		s.Errorf("want %d backups, a recovery window and no stalled upload; got %+v and %d", backups+1, r, f.stalled.Load())
	}
	return backupOperations(s, primary)[operations:]
}

func checkRepeatedOnce(s *harness.Scenario, records []feature.Record) {
	s.Helper()
	if len(records) != 2 || records[0].Status == feature.Succeeded || records[1].Status != feature.Succeeded ||
		records[0].Member == records[1].Member {
		s.Errorf("want an interrupted backup and one new run on another member, got %+v", records)
	}
}

// checkNoSecret searches the places where a secret must not appear.
func checkNoSecret(s *harness.Scenario, secrets ...string) {
	s.Helper()
	texts := map[string]string{}
	for _, m := range s.Members {
		for _, file := range []string{m.LogFile(), m.DataDir() + "/postgresql.conf", m.StateDir() + "/backup/pgbackrest.conf"} {
			text, err := os.ReadFile(file)
			s.Must(err)
			texts[file] = string(text)
		}
		for _, path := range []string{"/config", "/cluster", "/pgha/why", backupclient.Path, feature.OperationsPath} {
			response, err := m.HTTP(s.Ctx, http.MethodGet, path, nil)
			s.Must(err)
			texts[m.Name+path] = response.Body
		}
	}
	commands, _ := filepath.Glob("/proc/[0-9]*/cmdline")
	for _, file := range commands {
		if text, _ := os.ReadFile(file); strings.Contains(string(text), filepath.Dir(s.Members[0].Dir())) {
			texts[file] = string(text)
		}
	}
	for where, text := range texts {
		for _, secret := range secrets {
			if strings.Contains(text, secret) {
				s.Errorf("%s contains the secret %s", where, secret)
			}
		}
	}
}

func TestBackup_S3Faults(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	s3 := newFaultyS3(t)
	s3.deny.Store(new("/"))
	o := s3.options(cluster.Options{})
	o.BackupWorker = false // TestBackup_FromStandbyInterrupted interrupts the backups of workers
	s := harness.New(t, o)
	s.Step("every member reports an unwritable bucket", func(s *harness.Scenario) {
		for _, m := range s.Members {
			s.Must(s.WaitFor(s.Ctx, harness.BackupTimeout, m.Name+" to report the bucket", func(ctx context.Context) (bool, string) {
				why := m.Why(ctx)
				return strings.Contains(why, "cannot write to the backup repository") && strings.Contains(why, "AccessDenied"), why
			}))
		}
		out, _ := s.Pghactl("list")
		s.Log("\n" + out)
		s3.deny.Store(nil)
		s.WaitBackups(1)
	})
	s.Step("a failed backup is reported and retried", func(s *harness.Scenario) {
		s3.deny.Store(new("/backup/"))
		out, err := s.Pghactl("backup", "now", "--type", "incremental")
		if s.Log(out); err == nil || !strings.Contains(out, "403") {
			s.Errorf("want the tool's error and a non-zero exit status, got %v", err)
		}
		s.WaitOutput("incremental backup to repo1 failed", "list")
		s3.deny.Store(nil)
		s.WaitBackups(2)
	})
	s.Step("a backup survives a restart of the agent", func(s *harness.Scenario) {
		records := s3.interruptBackup(s, func(primary *cluster.Member) *cluster.Member {
			checkNoSecret(s, s3Key, s3Secret)
			s.RestartAgent(primary)
			return primary
		})
		if len(records) != 1 || records[0].Attempts != 2 || records[0].Status != feature.Succeeded {
			s.Errorf("want one operation with two attempts, got %+v", records)
		}
	})
	s.Step("the new leader repeats a backup after a failover", func(s *harness.Scenario) {
		checkRepeatedOnce(s, s3.interruptBackup(s, func(primary *cluster.Member) *cluster.Member {
			s.Must(primary.Crash(s.Ctx))
			next, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, primary)
			s.Must(err)
			return next
		}))
		out, _ := s.Pghactl("backup", "list")
		s.Log("\n" + out)
	})
}

// failoverOutage powers off the primary of a new cluster in quorum mode, and returns how long writes were blocked. With
// hungRepository, the cluster archives to a repository that stops responding before the fault.
func failoverOutage(t *testing.T, hungRepository bool) time.Duration {
	t.Helper()
	o, s3 := cluster.Options{HAProxy: true}, newFaultyS3(t)
	if hungRepository {
		o = s3.options(o)
	}
	s := harness.New(t, o)
	old := s.WaitStable()
	if hungRepository {
		s.WaitBackups(1)
		s3.hang.Store(true)
	}
	w := s.NewWriter(cluster.WriterOptions{})
	s.SQL(old, "SELECT pg_switch_wal()")
	s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the archiver to hang", func(context.Context) (bool, string) {
		return !hungRepository || s3.stalled.Load() > 0, ""
	}))
	s.Must(w.WaitAcks(s.Ctx, 25, harness.ShortTimeout))
	begin := cluster.Mono()
	s.Must(old.Crash(s.Ctx))
	successor, err := s.WaitPrimary(s.Ctx, harness.PromoteTimeout, old)
	s.Must(err)
	s.WaitWritesOn(w, successor)
	return s.Outage(w, begin)
}

// The restore_command that pgha.backup sets must not keep a standby from voting, streaming or being promoted.
func TestBackup_FailoverWithHungRepository(t *testing.T) {
	harness.Long(t)
	t.Parallel()
	failoverOutage(t, true)
}
