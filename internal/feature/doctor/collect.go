package doctor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/singleflight"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/dcs/etcd"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/restapi"
)

// Limits for the time without progress, and for the whole examination.
const (
	DefaultTimeout = 2500 * time.Millisecond
	MaxTimeout     = 50 * time.Second
)

// Collector gathers the Facts of the local member. All fields are required, except EmbeddedEtcd,
// OtherStore and Status.
type Collector struct {
	Member, EmbeddedEtcd string
	// OtherStore is true if the consensus store is not etcd.
	OtherStore bool
	// Observe returns the input of the failover rules after a new observation of the server.
	Observe func(context.Context) (*election.View, Fencer)
	Etcd    func(context.Context) ([]etcd.Diagnosis, error)
	// Status returns what the agent has published.
	Status func() *restapi.State
	// Connect opens a superuser session in a local database. An empty name selects the agent's database.
	Connect func(ctx context.Context, database string) (*pgx.Conn, error)
	Backups func(context.Context) Backups
	// Volumes measures the file systems; see MeasureVolumes.
	Volumes func() ([]Volume, error)
	// CertificateFiles maps the agent's settings to the files that they name.
	CertificateFiles func() map[string]string
	// RenewedDir holds certificates that the agent renews itself, which are not examined.
	RenewedDir string
	// Tuning returns Facts.MemoryBytes and Facts.Tune.
	Tuning func() (memory int64, tune bool)
	// Root is the host's file system, and UID the user that PostgreSQL runs as.
	Root fs.FS
	UID  int

	running   singleflight.Group
	databases atomic.Int64 // counts those that were checked
}

// A check returns a function that stores its result, so that a check that finishes too late changes nothing. It may
// return a partial result together with an error.
type check func(context.Context) (store func(*Facts), err error)

func (c *Collector) checks(timeout time.Duration) map[string]check {
	return map[string]check{
		"the agent": func(ctx context.Context) (func(*Facts), error) {
			view, fencer := c.Observe(ctx)
			status := &restapi.State{}
			if c.Status != nil {
				status = c.Status()
			}
			return func(f *Facts) {
				f.View, f.Fencer = view, fencer
				f.CanceledCommits = slices.ContainsFunc(status.Loop.Problems, func(p problem.Problem) bool {
					return p.Code == problem.CommitsCanceled
				})
			}, nil
		},
		"etcd": func(ctx context.Context) (func(*Facts), error) {
			members, err := c.Etcd(ctx)
			return func(f *Facts) { f.Etcd = members }, err
		},
		"backups": func(ctx context.Context) (func(*Facts), error) {
			backups := c.Backups(ctx)
			return func(f *Facts) { f.Backups = &backups }, nil
		},
		"disk space": func(context.Context) (func(*Facts), error) {
			volumes, err := c.Volumes()
			return func(f *Facts) { f.Volumes = volumes }, err
		},
		"certificates": func(context.Context) (func(*Facts), error) {
			found, err := readCertificates(c.CertificateFiles(), c.RenewedDir)
			return func(f *Facts) { f.Certificates = append(f.Certificates, found...) }, err
		},
		"RemoveIPC": func(context.Context) (func(*Facts), error) {
			removes, err := RemovesIPC(c.Root, c.UID)
			return func(f *Facts) { f.RemovesIPC = removes }, err
		},
		"PostgreSQL": func(ctx context.Context) (func(*Facts), error) { return c.checkPostgres(ctx, timeout) },
	}
}

// Collect runs all checks concurrently. It returns within timeout, unless the check of the databases makes progress.
// Concurrent calls share a running check, so a check that hangs on a failed disk occupies only one goroutine.
func (c *Collector) Collect(ctx context.Context, timeout time.Duration) Facts {
	facts := Facts{
		Member: c.Member, EmbeddedEtcd: c.EmbeddedEtcd, OtherStore: c.OtherStore,
		StartedAt: time.Now(), Errors: map[string]string{},
	}
	results := map[string]<-chan singleflight.Result{}
	checkTimeout := timeout * 4 / 5 // leaves time to deliver a partial result
	for subject, run := range c.checks(checkTimeout) {
		results[subject] = c.running.DoChan(subject, func() (store any, err error) {
			defer func() {
				if r := recover(); r != nil {
					err = fmt.Errorf("the check panicked, which is a bug in pgha: %v", r)
				}
			}()
			ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), checkTimeout)
			defer cancel()
			return run(ctx)
		})
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		defer cancel()
		for seen := c.databases.Load(); wait.Sleep(ctx, timeout) && c.databases.Load() != seen; {
			seen = c.databases.Load()
		}
	}()
	for subject, pending := range results {
		result := await(ctx, pending)
		if store, _ := result.Val.(func(*Facts)); store != nil {
			store(&facts)
		}
		if result.Err != nil {
			facts.Errors[subject] = result.Err.Error()
		}
	}
	facts.FinishedAt = time.Now()
	return facts
}

// await prefers a result that is ready to the end of ctx.
func await(ctx context.Context, pending <-chan singleflight.Result) singleflight.Result {
	select {
	case result := <-pending:
		return result
	case <-ctx.Done():
	}
	select {
	case result := <-pending:
		return result
	default:
		return singleflight.Result{Err: errors.New("timed out")}
	}
}

func (c *Collector) route() feature.Route[feature.NoBody, Facts] {
	return feature.Route[feature.NoBody, Facts]{
		Method: http.MethodGet, Path: Path, Access: restapi.Admin, Timeout: MaxTimeout, Serve: c.serve,
	}
}

func (c *Collector) serve(r *http.Request, _ feature.NoBody) (Facts, error) {
	text := cmp.Or(r.URL.Query().Get("timeout"), DefaultTimeout.String())
	timeout, err := time.ParseDuration(text)
	if err != nil || timeout <= 0 || timeout > MaxTimeout {
		err = errhint.With(fmt.Errorf("invalid timeout %q", text), "use a duration of at most %s", MaxTimeout)
		return Facts{}, feature.BadRequest(err)
	}
	return c.Collect(r.Context(), timeout), nil
}
