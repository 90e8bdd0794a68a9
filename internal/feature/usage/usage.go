// Package usage measures a member's disk space, retained WAL and replication lag, for its status and its metrics. It
// reads the agent's last observation and the file system, and sends no request to PostgreSQL or the consensus store.
package usage

import (
	"context"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/restapi"
)

const sampleInterval = 2 * time.Second

// Sampler measures the usage periodically, so that no request waits for a disk.
type Sampler struct {
	DataDir string
	// State returns the agent's last published state.
	State func() *restapi.State
	// WaitingWAL returns the size in bytes of the WAL segments that wait for the archiver.
	WaitingWAL func() (int64, error)
	// Publish receives each sample.
	Publish func(*restapi.Usage)

	lag lagClock
}

// Run publishes samples until ctx ends. It is the body of a feature.Service.
func (s *Sampler) Run(ctx context.Context, _ feature.Env) error {
	ticker := time.NewTicker(sampleInterval)
	defer ticker.Stop()
	for {
		s.Publish(s.sample())
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
		}
	}
}

func (s *Sampler) sample() *restapi.Usage {
	state := s.State()
	u := &restapi.Usage{SampledAt: time.Now().UTC(), Volumes: volumes(s.DataDir), Slots: slots(state), Lag: s.lag.observe(state)}
	if waiting, err := s.WaitingWAL(); err == nil { // fails while there is no data directory
		u.ArchiveWaitingBytes = waiting
	}
	return u
}

// volumes measures the file systems of the data directory and of pg_wal. Before the first clone, it measures the one
// on which the data directory will be created.
func volumes(dataDir string) []restapi.Volume {
	data := dataDir
	for data != filepath.Dir(data) {
		if _, err := os.Stat(data); !os.IsNotExist(err) {
			break
		}
		data = filepath.Dir(data)
	}
	out, seen := []restapi.Volume{}, map[uint64]bool{}
	for _, v := range []struct{ name, path string }{{"data", data}, {"wal", filepath.Join(dataDir, "pg_wal")}} {
		var st unix.Stat_t
		if unix.Stat(v.path, &st) != nil || seen[st.Dev] {
			continue
		}
		seen[st.Dev] = true
		if size, free, err := datadir.VolumeSpace(v.path); err == nil && size > 0 {
			out = append(out, restapi.Volume{Name: v.name, SizeBytes: size, FreeBytes: free})
		}
	}
	return out
}

func slots(state *restapi.State) []restapi.SlotUsage {
	out, server := []restapi.SlotUsage{}, state.Server
	if !server.Responding {
		return out
	}
	end := max(server.Location, server.Received, server.Replayed)
	for _, slot := range server.Slots {
		u := restapi.SlotUsage{Name: slot.Name, Logical: !slot.Physical, Active: slot.Active, Lost: slot.WALStatus == "lost"}
		if slot.RestartLSN != 0 && !u.Lost {
			u.RetainedBytes = int64(election.Behind(end, slot.RestartLSN))
		}
		out = append(out, u)
	}
	return out
}
