package postgres

import (
	"strings"

	"github.com/pgha/pgha/internal/base/procfs"
)

// CheckpointerActivity returns counters that change while a checkpoint or restartpoint advances. It works while the
// server refuses connections.
func (p *Processes) CheckpointerActivity(postmaster int) procfs.Activity {
	a := childActivity(postmaster, "checkpointer")
	a.Read = 0 // every wake-up reads from a signalfd
	return a
}

// ReplayActivity returns counters that change while the startup process replays WAL.
func (p *Processes) ReplayActivity(postmaster int) procfs.Activity {
	return childActivity(postmaster, "startup")
}

func childActivity(postmaster int, kind string) procfs.Activity {
	for pid, title := range childTitles(postmaster) {
		// The title is "postgres: CLUSTER_NAME: KIND ACTIVITY".
		if strings.Contains(title+" ", ": "+kind+" ") {
			return procfs.ActivityOf(pid)
		}
	}
	return procfs.Activity{}
}
