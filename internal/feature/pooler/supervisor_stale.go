package pooler

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"
	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/wait"
)

// staleTimeout bounds the cleanup after a failover, including the wait for the route.
const staleTimeout = 10 * time.Second

// dropStale closes the server connections that do not belong to the current primary. A proxy usually has closed them
// already, but with a virtual IP address or a Kubernetes Service they wait for the lost host for minutes.
//
// RECONNECT closes only idle connections, and KILL would disconnect idle clients as well. Busy connections are
// therefore ended by timeouts that only the queries from before the failover exceed.
//
// It returns as soon as a pause begins, which needs the resumer.
func (s *Supervisor) dropStale(ctx context.Context, c *console, failover time.Time) (err error) {
	restoreCtx := ctx
	ctx, cancel := context.WithTimeout(ctx, staleTimeout)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() {
		if s.awaitPause(ctx) {
			s.log.Info("stopped closing the connections to the previous primary: a pause has begun")
			cancel()
		}
	})
	for probeRoutes(ctx, []endpoint{s.route}) != nil {
		if !wait.Sleep(ctx, idleInterval/2) {
			return errors.New("the route does not lead to a writable server")
		}
	}
	// A login that is in progress has no process ID yet, so a connection counts only if it is found twice.
	stale, err := s.unknownToPrimary(ctx, c)
	if err != nil || len(stale) == 0 || !wait.Sleep(ctx, idleInterval) {
		return err
	}
	again, err := s.unknownToPrimary(ctx, c)
	stale = slices.DeleteFunc(stale, func(id string) bool { return !slices.Contains(again, id) })
	if len(stale) == 0 {
		return err
	}
	s.log.Info("closing the connections to the previous primary", zap.Int("connections", len(stale)))
	if _, err := c.query(ctx, "RECONNECT"); err != nil {
		return err
	}
	before, err := c.settings(ctx)
	if err != nil {
		return err
	}
	timeouts := []string{"query_timeout", "idle_transaction_timeout"}
	defer func() {
		for _, name := range timeouts {
			err = errors.Join(err, c.set(restoreCtx, name, before[name]))
		}
	}()
	for {
		servers, err := c.query(ctx, "SHOW SERVERS")
		left := slices.DeleteFunc(servers, func(r row) bool { return !slices.Contains(stale, connectionID(r)) })
		if err != nil || len(left) == 0 {
			return err
		}
		if slices.ContainsFunc(left, func(r row) bool { return r["link"] != "" }) {
			for _, name := range timeouts {
				if err := c.set(ctx, name, fmt.Sprintf("%.3f", time.Since(failover).Seconds())); err != nil {
					return err
				}
			}
		}
		wait.Sleep(ctx, idleInterval/4)
	}
}

// awaitPause returns true when the marker shows a pause, and false when ctx ends.
func (s *Supervisor) awaitPause(ctx context.Context) bool {
	c := &console{endpoint: s.local}
	defer c.close()
	for wait.Sleep(ctx, idleInterval/4) {
		if m, err := c.marker(ctx); err == nil && m.pausing() {
			return true
		}
	}
	return false
}

// unknownToPrimary returns the IDs of the server connections whose process does not exist on the current primary.
func (s *Supervisor) unknownToPrimary(ctx context.Context, c *console) (ids []string, err error) {
	servers, err := c.query(ctx, "SHOW SERVERS")
	if err != nil || len(servers) == 0 {
		return nil, err
	}
	conn, err := openRoute(ctx, s.route)
	if err != nil {
		return nil, err
	}
	defer func() { _ = conn.Close(ctx) }() // the session has changed nothing
	rows, _ := conn.Query(ctx, "SELECT pid || ' ' || usename FROM pg_stat_activity WHERE usename IS NOT NULL")
	sessions, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return nil, err
	}
	for _, server := range servers {
		if !slices.Contains(sessions, server["remote_pid"]+" "+server["user"]) {
			ids = append(ids, connectionID(server))
		}
	}
	return ids, nil
}

// connectionID identifies a row of SHOW SERVERS. PgBouncer reuses the pointer alone.
func connectionID(server row) string { return server["ptr"] + " " + server["local_port"] }
