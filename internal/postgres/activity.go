package postgres

import (
	"strings"

	"github.com/pgha/pgha/internal/postgres/proc"
)

// CheckpointerActivity returns counters that change while a checkpoint or restartpoint advances. It works while the
// server refuses connections.
func (p *Processes) CheckpointerActivity(postmaster int) proc.Activity {
	a := childActivity(postmaster, "checkpointer")
	a.Read = 0 // every wake-up reads from a signalfd
	return a
}

// ReplayActivity returns counters that change while the startup process replays WAL.
func (p *Processes) ReplayActivity(postmaster int) proc.Activity {
	return childActivity(postmaster, "startup")
}

func childActivity(postmaster int, kind string) proc.Activity {
	for pid, title := range childTitles(postmaster) {
		// The title is "postgres: CLUSTER_NAME: KIND ACTIVITY".
		if strings.Contains(title+" ", ": "+kind+" ") {
			return proc.ActivityOf(pid)
		}
	}
	return proc.Activity{}
}
