package daemon

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/fencer"
	"github.com/pgha/pgha/internal/fencer/internal/sys"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

const nobody = 65534

// runAs gives the fixture to a user and makes its fencers start as they do under the systemd unit: as that user, with
// ambient capabilities and a delegated cgroup.
func (b *fixture) runAs(uid, gid int) {
	t := b.t
	t.Helper()
	must(t, os.MkdirAll(b.run, 0o700))
	must(t, os.WriteFile(filepath.Join(b.run, sys.LogName), nil, 0o600))
	must(t, os.Chmod(filepath.Dir(b.root), 0o755))
	must(t, filepath.WalkDir(b.root, func(path string, _ fs.DirEntry, err error) error {
		return errors.Join(err, os.Chown(path, uid, gid))
	}))
	parent, err := ownCgroup()
	must(t, err)
	group := filepath.Join(parent, "pgha."+strconv.Itoa(uid))
	procs := filepath.Join(group, "cgroup.procs")
	must(t, errors.Join(os.MkdirAll(group, 0o755), os.Chown(group, uid, gid), os.Chown(procs, uid, gid)))
	b.cgroupBase = group

	program := filepath.Join(b.root, "fencer")
	must(t, os.Rename(b.fakePostgres(), program)) // a copy that the user can reach
	capabilities := "+net_admin"
	for number, name := range map[int]string{
		unix.CAP_SYS_NICE: "sys_nice", unix.CAP_IPC_LOCK: "ipc_lock", unix.CAP_SYS_RESOURCE: "sys_resource",
	} {
		if sys.Capabilities(0)&(1<<number) != 0 {
			capabilities += ",+" + name
		}
	}
	script := filepath.Join(b.root, "start-fencer")
	must(t, pgtest.WriteProgram(script, fmt.Appendf(nil, "#!/bin/sh -e\necho 0 >%s\n"+
		`exec setpriv --reuid=%d --regid=%d --clear-groups --inh-caps=%s --ambient-caps=%[4]s %s "$@"`,
		procs, uid, gid, capabilities, program)))
	b.useProgram(script)
}

func TestCapabilities_OnlyFencersHaveThem(t *testing.T) {
	t.Parallel()
	b := newFixture(t)
	b.runAs(nobody, nobody)
	check := func(when string, c *fencer.Client) fencer.State {
		var st fencer.State
		b.wait("backup fencer", func() (bool, string) { st = b.state(c); return st.BackupPID != 0, "none" })
		for _, pid := range []int{st.PID, st.BackupPID} {
			if got := sys.Capabilities(pid); got != sys.Capabilities(0) {
				t.Errorf("%s: process %d has the capabilities %x", when, pid, got)
			}
			peek := exec.CommandContext(t.Context(), "head", "-c1", fmt.Sprintf("/proc/%d/environ", pid))
			peek.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
			if out, err := peek.CombinedOutput(); err == nil {
				t.Errorf("%s: a process of the same user has ptrace access to process %d: %q", when, pid, out)
			}
		}
		return st
	}
	c, _ := b.connect()
	st := check("at first", c)
	pid := b.startFake(c, 1, false, 0)
	status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	must(t, err)
	if n := len(regexp.MustCompile(`(?m)^Cap(Inh|Prm|Eff|Amb):\s0+$`).FindAll(status, -1)); n != 4 || b.state(c).KillMethod != "cgroup" {
		t.Errorf("kill method %s; the server has this status:\n%s", b.state(c).KillMethod, status)
	}
	must(t, c.Kill(b.ctx()))

	b.opts.LaunchDelay = time.Minute // only a fencer may start the next one
	signalPid(t, st.PID, syscall.SIGKILL)
	c, _ = b.connect()
	check("after the backup fencer replaced it", c)
	must(t, c.Replace(b.ctx()))
	b.wait("the fencer exits", func() (bool, string) { return !alive(b.fencers[len(b.fencers)-1]), "it runs" })
	c, _ = b.connect()
	check("after an upgrade", c)
}

func TestState_ForgedFileHasNoEffect(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	victim := filepath.Join(dir, "pgha-1-2-3")
	must(t, os.WriteFile(victim, nil, 0o600))
	must(t, removeCgroup(victim))
	if _, err := os.Stat(victim); err != nil {
		t.Errorf("a file was removed as a cgroup: %v", err)
	}
	path := filepath.Join(dir, sys.StateName)
	for name, create := range map[string]func() error{
		"huge file": func() error { return errors.Join(os.WriteFile(path, nil, 0o600), os.Truncate(path, 400<<20)) },
		"FIFO":      func() error { return unix.Mkfifo(path, 0o600) },
	} {
		must(t, create())
		if _, _, err := loadState(dir, "boot"); err == nil || !strings.Contains(err.Error(), "not a regular file of at most") {
			t.Errorf("%s: %v", name, err)
		}
		must(t, os.Remove(path))
	}
}
