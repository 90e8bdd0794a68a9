package pooler

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"syscall"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/priority"
	"github.com/pgha/pgha/internal/base/wait"
)

// ResumerCommand is the argument with which the agent's program runs RunResumer.
const ResumerCommand = "pooler-resumer"

const (
	// A holder renews its marker every renewInterval. After defaultLease without a renewal it counts as dead.
	renewInterval = time.Second
	defaultLease  = 5 * time.Second
	// A resumer reads the marker every idleInterval, and every busyInterval while clients are waiting.
	idleInterval = 100 * time.Millisecond
	busyInterval = 10 * time.Millisecond
	// deniedGrace is how long a server must deny the probe's login before it is assumed to be the new primary.
	deniedGrace = 2 * time.Second
	// giveUpAfter is how long after the end of a pause a detached resumer still tries to reach its pooler.
	giveUpAfter = 10 * time.Minute
)

// outcome is the reason why a pause has ended.
type outcome string

const (
	completed outcome = "completed"
	abandoned outcome = "abandoned" // the holder stopped renewing it
	expired   outcome = "expired"   // the route was not writable in time
)

// resumer ends the pauses of one PgBouncer.
type resumer struct {
	console *console
	// probe returns nil if the pooler's routes lead to a writable server.
	probe func(context.Context) error
	lease time.Duration
	// backup leaves a released pause to its holder for as long as the lease lasts.
	backup bool
	log    *zap.Logger

	// current is the last marker that was seen, and changed is when. They outlast a RELOAD, which removes the marker.
	current marker
	changed time.Time
	// denied is since when every probe for this marker was denied, or zero.
	denied time.Time
}

func newResumer(c *console, routes []endpoint, log *zap.Logger) *resumer {
	return &resumer{
		console: c, probe: func(ctx context.Context) error { return probeRoutes(ctx, routes) }, lease: defaultLease,
		log: log,
	}
}

// observe reads the marker, and reports whether it is unchanged.
func (r *resumer) observe(ctx context.Context) (same bool, err error) {
	m, err := r.console.marker(ctx)
	if err != nil {
		return false, err
	}
	if m.State == "" || m.String() == r.current.String() {
		return true, nil
	}
	r.current = m
	r.changed = time.Now()
	r.denied = time.Time{}
	return false, nil
}

// step reads the marker once, and ends the pause if that is due. The outcome is empty if it did not.
func (r *resumer) step(ctx context.Context) (outcome, error) {
	if _, err := r.observe(ctx); err != nil || !r.current.pausing() {
		return "", err
	}
	result, end := abandoned, r.changed.Add(r.current.Left)
	switch {
	case !time.Now().Before(end):
		result = expired
	case r.current.State == released && !r.backup:
		result = completed
	case time.Since(r.changed) < r.lease:
		return "", nil
	}
	if result != expired {
		probeCtx, cancel := context.WithDeadline(ctx, end)
		defer cancel()
		if !r.routeReady(probeCtx) {
			return "", nil
		}
		if same, err := r.observe(ctx); !same {
			return "", err
		}
	}
	if err := r.console.finish(ctx, r.current); err != nil {
		return "", err
	}
	r.current.State = done
	switch log := r.log.With(zap.String("pooler", r.console.Address)); result {
	case completed:
		log.Debug("resumed the pools")
	case abandoned:
		log.Warn("resumed the pools: the agent that paused them has stopped renewing the pause")
	case expired:
		log.Warn("resumed the pools without a writable server: the pause has reached its limit")
	}
	return result, nil
}

// routeReady reports whether clients should stop waiting for the route. If the server denies the probe's login, its
// role cannot be determined, and waiting for the limit of the pause would not change that.
func (r *resumer) routeReady(ctx context.Context) bool {
	err := r.probe(ctx)
	if !loginDenied(err) {
		r.denied = time.Time{}
		return err == nil
	}
	if r.denied.IsZero() {
		r.denied = time.Now()
	}
	if time.Since(r.denied) < deniedGrace {
		return false
	}
	r.log.Warn(
		"could not verify that the server is writable; resuming the pools; check pg_hba and the pooler's password",
		zap.String("pooler", r.console.Address), zap.Error(err),
	)
	return true
}

// finishPause returns when the pause of m has ended, or with the error of ctx.
func (r *resumer) finishPause(ctx context.Context, m marker) error {
	r.current, r.changed = m, time.Now()
	for {
		_, err := r.step(ctx)
		if !r.current.pausing() || r.current.ID != m.ID {
			return nil
		}
		interval := busyInterval
		if r.backup || err != nil {
			interval = idleInterval
		}
		if !wait.Sleep(ctx, interval) {
			return ctx.Err()
		}
	}
}

// resumerJob is the input of a detached resumer. It contains a password.
type resumerJob struct {
	Console endpoint
	Routes  []endpoint
	Marker  marker
}

// startResumer starts a process that ends a pause if this one dies, for a pooler that has no Supervisor.
func startResumer(job resumerJob) error {
	input, err := json.Marshal(job)
	if err != nil {
		return err
	}
	// The job is in the pipe before the process starts, so it arrives even if this process dies.
	read, write, err := os.Pipe()
	if err != nil {
		return err
	}
	defer func() { _, _ = read.Close(), write.Close() }() // the child has its own descriptor
	if _, err := io.Copy(write, bytes.NewReader(input)); err != nil {
		return err
	}
	// /proc/self/exe is this build, even after a package upgrade has replaced the file.
	cmd := exec.Command("/proc/self/exe", ResumerCommand) //nolint:noctx // it must outlive the agent
	cmd.Args[0] = os.Args[0]
	cmd.Stdin = read
	cmd.Stderr = os.Stderr
	cmd.Env = []string{"GOMAXPROCS=1"}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	_, err = priority.Start(cmd) // it logs its own failures
	return err
}

// RunResumer is the main function of a detached resumer. It reads its job from input, and returns when that pause has
// ended.
func RunResumer(ctx context.Context, input io.Reader, log *zap.Logger) error {
	var job resumerJob
	if err := json.NewDecoder(input).Decode(&job); err != nil {
		return fmt.Errorf("could not read the pause to watch: %w", err)
	}
	ctx, cancel := context.WithTimeout(ctx, job.Marker.Left+giveUpAfter)
	defer cancel()
	r := newResumer(&console{endpoint: job.Console}, job.Routes, log)
	defer r.console.close()
	r.backup = true
	if err := r.finishPause(ctx, job.Marker); err != nil {
		return fmt.Errorf("could not resume pooler %s: %w; run RESUME on its console", job.Console.Address, err)
	}
	return nil
}
