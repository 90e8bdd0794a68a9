package cluster

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/wait"
)

// service is a running unit.
type service struct {
	// terminate signals the main process. cancelRestart leaves the process alone.
	terminate, cancelRestart context.CancelFunc
	done                     chan struct{}
	main                     atomic.Pointer[os.Process]
}

// StartUnit runs the text of a systemd service, and restarts it a second after each exit. It applies the user, the
// capabilities, the environment, the directories and the memory settings of the process, but no sandbox, watchdog or
// setting of the control group. The output goes to MACHINE.NAME.log in the rack's directory.
// An active unit is left alone.
func (m *Machine) StartUnit(name, unit string) error {
	if m.UnitActive(name) {
		return nil
	}
	path := filepath.Join(m.rack.Dir, m.Name+"."+name+".log")
	log, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	signal := unix.SIGTERM
	if strings.Contains(unit, "\nKillSignal=SIGINT") {
		signal = unix.SIGINT
	}
	running, terminate := context.WithCancel(context.Background())
	restarting, cancelRestart := context.WithCancel(running)
	s := &service{terminate: terminate, cancelRestart: cancelRestart, done: make(chan struct{})}
	m.services.Store(name, s)
	go func() {
		defer close(s.done)
		defer log.Close()
		for again := true; again; again = wait.Sleep(restarting, time.Second) {
			cmd := m.command(running, "sh", "-ec", unitScript(unit))
			cmd.Stdout, cmd.Stderr = log, log
			cmd.Cancel = func() error { return cmd.Process.Signal(signal) }
			err := cmd.Start()
			if err == nil {
				s.main.Store(cmd.Process)
				err = cmd.Wait()
			}
			fmt.Fprintln(log, "the unit has exited:", err)
		}
	}()
	return nil
}

// UnitActive reports whether a unit has been started, and neither stopped nor lost in a crash of the machine.
func (m *Machine) UnitActive(name string) bool {
	_, found := m.services.Load(name)
	return found
}

// SignalUnit signals the main process of a unit, which is restarted if it exits.
func (m *Machine) SignalUnit(name string, signal unix.Signal) error {
	found, _ := m.services.Load(name)
	if s, ok := found.(*service); ok && s.main.Load() != nil {
		return s.main.Load().Signal(signal)
	}
	return fmt.Errorf("could not signal %s on %s: it is not running", name, m.Name)
}

// StopUnit signals the main process of a unit, and waits for it to exit.
func (m *Machine) StopUnit(ctx context.Context, name string) error {
	found, _ := m.services.LoadAndDelete(name)
	s, ok := found.(*service)
	if !ok {
		return fmt.Errorf("could not stop %s on %s: it is not running", name, m.Name)
	}
	s.terminate()
	select {
	case <-s.done:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("could not stop %s on %s: %w", name, m.Name, ctx.Err())
	}
}

func (m *Machine) cancelRestarts() {
	for _, found := range m.services.Range {
		if s, ok := found.(*service); ok {
			s.cancelRestart()
		}
	}
	m.services.Clear()
}

// unitScript translates a unit into a shell script. User must precede the directories. Privileges that this process
// lacks, as in a container, are left out.
func unitScript(unit string) string {
	script := []string{"set -a"}
	add := func(format string, args ...any) { script = append(script, fmt.Sprintf(format, args...)) }
	user, command := "root", "false"
	add("caps=-all")
	for line := range strings.Lines(unit) {
		switch key, value, _ := strings.Cut(strings.TrimSpace(line), "="); key {
		case "User":
			user = value
		case "ExecStart":
			command = strings.Replace(value, "/usr/bin/pgha-", MachineBin+"/pgha-", 1)
		case "Environment":
			add("%s", value)
		case "EnvironmentFile":
			add("[ ! -e %s ] || . %[1]s", strings.TrimPrefix(value, "-"))
		case "RuntimeDirectory":
			add("install -d -m 700 -o %s /run/%s", user, value)
		case "StateDirectory":
			add("install -d -m 700 -o %s /var/lib/%s", user, value)
		case "OOMScoreAdjust":
			add("echo %s >/proc/self/oom_score_adj || true", value)
		case "LimitMEMLOCK":
			add("ulimit -l unlimited || true")
		case "Nice":
			add("renice %s $$", value)
		case "AmbientCapabilities":
			for name := range strings.FieldsSeq(strings.ToLower(strings.ReplaceAll(value, "CAP_", ""))) {
				add("if setpriv --inh-caps +%s true; then caps=$caps,+%[1]s; fi", name)
			}
		}
	}
	add("exec setpriv --reuid %s --regid %[1]s --clear-groups --inh-caps=$caps --ambient-caps=$caps %s", user, command)
	return strings.Join(script, "\n")
}
