package pooler

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/wait"
	"github.com/pgha/pgha/internal/config"
)

// errCannotEndClients means that a PgBouncer lacks the command KILL_CLIENT.
var errCannotEndClients = errors.New("PgBouncer before 1.24 cannot disconnect a client")

func passwordComment(file string) string { return fmt.Sprintf("; The password follows %q.\n", file) }

// IgnoresPasswordFile reports whether a pooler runs in dir that would not load a new password from file.
func IgnoresPasswordFile(dir, file string) bool {
	ini, err := fsutil.ReadSmall(filepath.Join(dir, iniFile), fsutil.SmallFileMax)
	return err == nil && !strings.Contains(string(ini), passwordComment(file))
}

// followPassword switches to a new password in the file as soon as PostgreSQL denies the current one. A role has only
// one password, so lookups would fail after an earlier switch.
func (s *Supervisor) followPassword(ctx context.Context) {
	file := config.Poolers{PasswordFile: s.config.PasswordFile}
	unchanged := time.Now()
	for interval := idleInterval; wait.Sleep(ctx, interval); {
		password, err := file.ReadPassword()
		if err != nil || password == s.route.password() {
			unchanged, interval = time.Now(), s.untilPoll()
			continue
		}
		interval = idleInterval
		if time.Since(unchanged) > eagerProbes {
			interval = certificateInterval
		}
		if !loginDenied(probeRoutes(ctx, []endpoint{s.route})) {
			continue
		}
		if err := s.usePassword(ctx, password); err != nil {
			s.log.Warn("could not switch to the new password", zap.Error(err))
			interval = certificateInterval
		}
	}
}

// usePassword also ends the remote sessions on the console. They could read the new password, or change settings again
// after the reload has reset them.
func (s *Supervisor) usePassword(ctx context.Context, password string) error {
	c := &console{endpoint: s.local}
	defer c.close()
	remote := func(r row) bool { return r["database"] == consoleDatabase && r["addr"] != "unix" }
	_ = c.endClients(ctx, remote) // repeated below
	if err := writeUsers(s.config.Dir, password); err != nil {
		return err
	}
	if _, err := c.query(ctx, "RELOAD"); err != nil {
		return err
	}
	s.route.current.Store(&password)
	s.log.Info("reloaded PgBouncer: its password has changed")
	if err := c.endClients(ctx, remote); err != nil {
		s.log.Warn("could not end the console sessions of the previous password; restart the pooler", zap.Error(err))
	}
	s.retryLookups(ctx)
	return nil
}

// endClients disconnects the clients whose row in SHOW CLIENTS matches.
func (c *console) endClients(ctx context.Context, match func(row) bool) error {
	clients, err := c.query(ctx, "SHOW CLIENTS")
	for _, client := range clients {
		if client["id"] == "" {
			return errCannotEndClients
		}
		if match(client) {
			_, failure := c.query(ctx, fmt.Sprintf("KILL_CLIENT %.0f", client.number("id")))
			err = cmp.Or(err, failure)
		}
	}
	return err
}

// EndClients logs in to all poolers and disconnects the clients of a role, which may be empty. tooOld is true if a
// PgBouncer cannot do that.
func (m *Manager) EndClients(ctx context.Context, role string) (tooOld bool, _ error) {
	targets := m.find(ctx, m.opts.Settings())
	defer closeAll(targets)
	each(targets, func(t *target) error {
		return t.endClients(ctx, func(r row) bool { return role != "" && r["user"] == role })
	})
	for _, t := range targets {
		if errors.Is(t.err, errCannotEndClients) {
			tooOld = true
		} else if t.err != nil && !t.optional {
			return false, t.failure()
		}
	}
	return tooOld, nil
}
