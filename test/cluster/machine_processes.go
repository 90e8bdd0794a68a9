package cluster

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// Processes returns the living processes of the machine.
func (m *Machine) Processes() ([]Process, error) {
	list, err := os.ReadFile(filepath.Join(m.group.unified, "cgroup.procs"))
	if err != nil {
		return nil, err
	}
	var all []Process
	for word := range strings.FieldsSeq(string(list)) {
		pid, _ := strconv.Atoi(word)
		if p, err := readProcess(pid); err == nil && !p.dead() { // it may have exited meanwhile
			all = append(all, p)
		}
	}
	return all, nil
}

// HangServer stops all processes of PostgreSQL with SIGSTOP, and verifies that. The kernel keeps their connections open.
func (m *Machine) HangServer(ctx context.Context) error {
	server, err := stopFound(func() ([]Process, error) {
		all, err := m.Processes()
		return slices.DeleteFunc(all, func(p Process) bool { return p.Comm != "postgres" }), err
	})
	if err == nil && len(server) == 0 {
		return fmt.Errorf("could not stop the server of %s: it is not running", m.Name)
	}
	if err != nil {
		return err
	}
	return stopAll(ctx, server)
}
