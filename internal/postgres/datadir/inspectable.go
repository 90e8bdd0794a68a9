package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"

	"github.com/pgha/pgha/internal/base/errhint"
)

// CheckInspectable returns an error if a postmaster runs whose working directory this process may not read. Linux
// denies that if the postmaster has another user or group, or a capability that this process lacks. The fencer
// identifies the server's processes by their working directory, so it could not fence such a server.
func (d *Dir) CheckInspectable() error {
	pm, err := d.ReadPIDFile()
	if err != nil || pm.PID <= 0 {
		return nil //nolint:nilerr // no server is running
	}
	proc := fmt.Sprintf("/proc/%d/", pm.PID)
	if _, err := os.Stat(proc + "cwd"); !errors.Is(err, fs.ErrPermission) {
		return nil // it can be inspected, or has exited
	}
	// After a reboot, the file may name any process.
	name, _ := os.ReadFile(proc + "comm")
	status, _ := os.ReadFile(proc + "status")
	if !strings.HasPrefix(string(name), "postgres\n") && !strings.HasPrefix(string(name), "postmaster\n") ||
		!strings.Contains(string(status), fmt.Sprintf("\nUid:\t%d\t", os.Getuid())) ||
		strings.Contains(string(status), "\nState:\tZ") {
		return nil
	}
	return errhint.With(fmt.Errorf("could not inspect the running PostgreSQL (PID %d), so it could not be fenced: "+
		"it has another group than the agent, or additional capabilities", pm.PID),
		"run the agent with the server's group, or stop PostgreSQL and let the agent start it")
}
