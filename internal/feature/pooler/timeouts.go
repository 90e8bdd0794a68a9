package pooler

import (
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/pgha/pgha/internal/base/wait"
)

// After a pause, the timeouts stay suspended for at least minBacklogWait, so that the delayed transactions can end, and
// for at most maxBacklogWait while a client is still waiting.
const minBacklogWait, maxBacklogWait = time.Second, 15 * time.Second

// clientTimeouts returns the settings of PgBouncer that count the time for which a pause holds a client. Markers refer
// to them by position, so new ones must be appended.
func clientTimeouts() []string {
	return []string{
		"query_wait_timeout", "client_login_timeout", "query_timeout", "client_idle_timeout", "transaction_timeout",
	}
}

// timeoutsIn returns the value of each of the clientTimeouts, or "" for one that is off or that this version lacks.
func timeoutsIn(settings row) []string {
	values := make([]string, len(clientTimeouts()))
	for i, name := range clientTimeouts() {
		if seconds := settings.number(name); seconds > 0 {
			values[i] = strconv.FormatFloat(seconds, 'f', -1, 64)
		}
	}
	return values
}

// savedTimeouts returns the values that m has saved, by setting.
func (m marker) savedTimeouts() map[string]string {
	saved := map[string]string{}
	for i, name := range clientTimeouts() {
		if i < len(m.Timeouts) && m.Timeouts[i] != "" {
			saved[name] = m.Timeouts[i]
		}
	}
	return saved
}

// suspendTimeouts turns off the timeouts that m has saved. m must have been written, so that a resumer can restore
// them.
func (c *console) suspendTimeouts(ctx context.Context, m marker, settings row) error {
	for name := range m.savedTimeouts() {
		if settings.number(name) == 0 {
			continue
		}
		if err := c.set(ctx, name, "0"); err != nil {
			return err
		}
	}
	return nil
}

// restoreTimeouts undoes suspendTimeouts after the pools have resumed. It leaves a value that has been set since.
func (c *console) restoreTimeouts(ctx context.Context, m marker, backlogWait time.Duration) error {
	if len(m.Timeouts) == 0 {
		return nil
	}
	settings, err := c.settings(ctx)
	if now := markerIn(settings); err != nil || now.ID != m.ID && len(now.Timeouts) > 0 {
		return err
	}
	resumed := time.Now()
	for name, value := range m.savedTimeouts() {
		if settings.number(name) != 0 {
			continue
		}
		c.awaitBacklog(ctx, resumed, backlogWait)
		if err := c.set(ctx, name, value); err != nil {
			return err
		}
	}
	return nil
}

// awaitBacklog waits for the clients that have been waiting since before resumed, which a timeout would disconnect at
// once.
func (c *console) awaitBacklog(ctx context.Context, resumed time.Time, timeout time.Duration) {
	for {
		elapsed := time.Since(resumed)
		pools, _ := c.query(ctx, "SHOW POOLS") // if the pooler is lost, the next command fails too
		waiting := slices.ContainsFunc(pools, func(r row) bool {
			return r.number("maxwait")+r.number("maxwait_us")/1e6 > elapsed.Seconds()
		})
		if !waiting && elapsed >= minBacklogWait || elapsed >= timeout || !wait.Sleep(ctx, idleInterval) {
			return
		}
	}
}
