package setup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/parallel"
)

// unit is a service that a migration stops or starts.
type unit struct {
	Name    string `json:"name"`
	Enabled bool   `json:"enabled"` // it starts at boot while it is in use
}

// service is a running unit.
type service struct {
	unit
	pid  string
	args []string // of its main process
}

// findServices returns the running units whose names match a pattern.
func findServices(ctx context.Context, pattern string) (found []service) {
	listing, _ := run(ctx, "systemctl", "list-units", "--plain", "--no-legend", "--state=running", pattern)
	for line := range strings.Lines(listing) {
		s := service{unit: unit{Name: strings.Fields(line)[0]}}
		s.Enabled = unitIs(ctx, s.Name, "enabled")
		s.pid = unitProperty(ctx, s.Name, "MainPID")
		line, _ := os.ReadFile("/proc/" + s.pid + "/cmdline")
		if s.args = splitAtZeros(string(line)); len(s.args) > 0 { // otherwise it has just exited
			found = append(found, s)
		}
	}
	return found
}

func unitProperty(ctx context.Context, name, property string) string {
	value, _ := run(ctx, "systemctl", "show", "--property="+property, "--value", "--", name)
	return value
}

func splitAtZeros(text string) []string {
	return strings.FieldsFunc(text, func(r rune) bool { return r == 0 })
}

// flagValues returns the values of an option in the arguments of s, which has one of the given names.
func (s service) flagValues(names ...string) (values []string) {
	for i, arg := range s.args {
		for _, name := range names {
			if value, joined := strings.CutPrefix(arg, name+"="); joined {
				values = append(values, value)
			} else if arg == name && i+1 < len(s.args) {
				values = append(values, s.args[i+1])
			}
		}
	}
	return values
}

func ownUnits(names ...string) (units []unit) {
	for _, name := range names {
		units = append(units, unit{Name: name + ".service", Enabled: true})
	}
	return units
}

// setBoot durably enables or disables units. A migration does so before it starts or stops them, because that takes
// longer, and because a reboot then completes the change.
func setBoot(ctx context.Context, verb string, units []unit) error {
	args := []string{verb, "--no-reload", "--"}
	for _, u := range units {
		if u.Enabled {
			args = append(args, u.Name)
		}
	}
	if len(args) == 3 {
		return nil
	}
	if err := systemctl(ctx, args...); err != nil {
		return err
	}
	return fsutil.Sync("/etc/systemd/system/multi-user.target.wants")
}

// startUnits uses one transaction, in which systemd starts the proxy before the poolers that need it.
func startUnits(ctx context.Context, units []unit) error {
	if len(units) == 0 {
		return nil
	}
	args := []string{"start", "--"}
	for _, u := range units {
		args = append(args, u.Name)
	}
	return systemctl(ctx, args...)
}

func enableUnits(ctx context.Context, units []unit) error {
	if err := setBoot(ctx, "enable", units); err != nil {
		return err
	}
	return startUnits(ctx, units)
}

// stopUnits stops units, and kills the main process of any that needs longer than grace. A pooler would otherwise wait for
// its clients to leave.
func stopUnits(ctx context.Context, grace time.Duration, units []unit) error {
	return errors.Join(parallel.Map(units, func(u unit) error {
		kill := time.AfterFunc(grace, func() {
			_ = systemctl(ctx, "kill", "--kill-who=main", "--signal=KILL", "--", u.Name) // it may have stopped
		})
		err := systemctl(ctx, "stop", "--", u.Name)
		if !kill.Stop() {
			_ = systemctl(ctx, "reset-failed", "--", u.Name) // it fails for a unit that has not failed
		}
		return err
	})...)
}

func disableUnits(ctx context.Context, grace time.Duration, units []unit) error {
	if err := setBoot(ctx, "disable", units); err != nil {
		return err
	}
	return stopUnits(ctx, grace, units)
}

// stopEtcd stops an etcd whose other members stop too, so it must not wait for them.
func stopEtcd(ctx context.Context, units []unit) error {
	if err := setBoot(ctx, "disable", units); err != nil {
		return err
	}
	if len(units) == 1 && units[0].Name == "pgha-etcd.service" {
		return stopEtcdNow(ctx)
	}
	return stopUnits(ctx, 2*time.Second, units)
}

// await polls until check returns nil, and returns its last error after ten seconds. The caller's step is then repeated.
func await(ctx context.Context, check func(context.Context) error) (err error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	_ = poll(ctx, func() bool { // err has the cause of a timeout
		if result := check(ctx); err == nil || result == nil || ctx.Err() == nil {
			err = result
		}
		return err == nil
	})
	return err
}

// require returns an error with the given text unless ok is true.
func require(ok bool, format string, args ...any) error {
	if ok {
		return nil
	}
	return fmt.Errorf(format, args...)
}
