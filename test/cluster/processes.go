package cluster

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/pgha/pgha/internal/fencer"
)

// Kind classifies a member's processes.
type Kind uint8

// Kinds of processes. They can be combined.
const (
	Agent        Kind = 1 << iota
	Fencer            // the main fencer process
	BackupFencer      // the backup fencer, which kills PostgreSQL if the fencer cannot
	Postmaster        // the one named in postmaster.pid
	Backend           // all other server processes, including orphans of a dead postmaster
	EtcdProcess       // `pgha-agent etcd`
	Helper            // pg_basebackup, initdb, scripts …
	StandIn           // responds to health checks between two agents

	// Fencers is the fencer and the backup fencer.
	Fencers = Fencer | BackupFencer
	// Server is all PostgreSQL processes.
	Server = Postmaster | Backend
	// Node is all processes of the member.
	Node = Agent | Fencers | Server | EtcdProcess | Helper | StandIn
)

func (k Kind) String() string {
	if k == Node {
		return "node"
	}
	var out []string
	for i, name := range []string{"agent", "fencer", "backup fencer", "postmaster", "backends", "etcd", "helpers", "stand-in"} {
		if k&(1<<i) != 0 {
			out = append(out, name)
		}
	}
	return strings.Join(out, "+")
}

// Processes returns the member's live processes of the given kinds.
func (m *Member) Processes(kinds Kind) ([]Process, error) {
	found, err := ours(m.dir)
	if err != nil {
		return nil, fmt.Errorf("processes of %s: %w", m.Name, err)
	}
	// HAProxy and other members use other directories, so all processes found belong to this member.
	postmaster := m.PostmasterPID()
	return slices.DeleteFunc(found, func(p Process) bool { return m.kind(p, postmaster)&kinds == 0 }), nil
}

// IsFencer reports whether p is a fencer or a backup fencer. In older builds those run the agent's program.
func (p Process) IsFencer() bool {
	return p.isOneOf([]string{fencer.ProgramName}) || len(p.Args) > 1 && p.Args[1] == "fencer"
}

func (m *Member) kind(p Process, postmaster int) Kind {
	switch {
	case p.PID == postmaster:
		return Postmaster
	case p.CWD == m.DataDir() && p.Comm == "postgres":
		return Backend
	case p.IsFencer() && slices.Contains(p.Args, "--backup"):
		return BackupFencer
	case p.IsFencer():
		return Fencer
	case !p.isOneOf([]string{filepath.Base(m.c.Options.Agent)}):
		return Helper
	case len(p.Args) > 1 && p.Args[1] == "etcd":
		return EtcdProcess
	case len(p.Args) > 1 && p.Args[1] == "stand-in":
		return StandIn
	case slices.Contains(p.Args, m.ConfigFile()), slices.Contains(p.Args, filepath.Base(m.ConfigFile())):
		return Agent
	}
	return Helper
}
