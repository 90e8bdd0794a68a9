package setup

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/pgha/pgha/internal/command/hostdir"
)

func hasSystemd() bool { return hostdir.Exists("/run/systemd/system") }

// unitIs reports whether a unit is "enabled" or "active".
func unitIs(ctx context.Context, unit, state string) bool {
	_, err := run(ctx, "systemctl", "is-"+state, "--quiet", unit)
	return err == nil
}

func systemctl(ctx context.Context, args ...string) error {
	if _, err := run(ctx, "systemctl", args...); err != nil {
		return fmt.Errorf("could not %s: %w", strings.Join(args, " "), err)
	}
	return nil
}

func systemctlChange(text string, args ...string) change {
	return change{text, func(ctx context.Context) error { return systemctl(ctx, args...) }}
}

// stopEtcdNow stops the local etcd without the usual wait for a majority of the others.
func stopEtcdNow(ctx context.Context) error {
	_, err := run(ctx, "systemctl", "stop", "--no-block", "pgha-etcd")
	if err == nil {
		_, _ = run(ctx, "systemctl", "kill", "--kill-who=main", "--signal=INT", "pgha-etcd") // it may have stopped
		_, err = run(ctx, "systemctl", "stop", "pgha-etcd")
	}
	return err
}

// unitOf returns the service whose main process has the given ID, or "". A server that was started by hand or by Patroni
// is in the cgroup of some other service.
func unitOf(ctx context.Context, pid string) string {
	cgroups, _ := os.ReadFile("/proc/" + pid + "/cgroup")
	unit := filepath.Base(strings.TrimSpace(string(cgroups)))
	if main, _ := run(ctx, "systemctl", "show", "--property=MainPID", "--value", "--", unit); main != pid {
		return ""
	}
	return unit
}
