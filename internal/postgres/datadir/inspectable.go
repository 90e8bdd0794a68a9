package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/procfs"
)

// CheckInspectable returns an error if a postmaster runs whose working directory this process may not read. Linux
// denies that if the postmaster has another user or group, or a capability that this process lacks. The fencer
// identifies the server's processes by their working directory, so it could not fence such a server.
func (d *Dir) CheckInspectable() error {
	pm, err := d.ReadPIDFile()
	if err != nil {
		return nil //nolint:nilerr // no server is running
	}
	if _, err := os.Stat(procfs.Path(pm.PID, "cwd")); !errors.Is(err, fs.ErrPermission) {
		return nil // it can be inspected, or has exited
	}
	// After a reboot, the file may name any process.
	s, _ := procfs.StatusOf(pm.PID)
	if !s.Alive() || s.UID != os.Getuid() || s.Name != "postgres" && s.Name != "postmaster" {
		return nil
	}
	return errhint.With(fmt.Errorf("could not inspect the running PostgreSQL (PID %d), so it could not be fenced: "+
		"it has another group than the agent, or additional capabilities", pm.PID),
		"run the agent with the server's group, or stop PostgreSQL and let the agent start it")
}
