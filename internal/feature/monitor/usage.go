package monitor

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres/datadir"
)

// registerUsage adds the metrics and the measurement of disk space, retained WAL and replication lag. It is periodic,
// so that no request waits for a disk, and it sends no request to PostgreSQL or the consensus store.
func registerUsage(host *feature.Host) {
	dataDir := host.Settings().Config.PostgreSQL.DataDir
	host.AddService(feature.Service{Name: "disk usage and lag", Run: func(ctx context.Context, env feature.Env) error {
		for ok := true; ok; ok = env.Tick(ctx, feature.TickInterval) {
			host.REST.SetUsage(sample(env, dataDir))
		}
		return nil
	}})
	host.Metrics.MustRegister(usageCollector(host.REST.Usage))
}

func sample(env feature.Env, dataDir string) *api.Usage {
	state := env.Status()
	u := &api.Usage{
		SampledAt: time.Now().UTC(),
		Volumes:   volumes(dataDir),
		Slots:     slots(state),
		Lag:       state.Lag,
	}
	if waiting, err := waitingWAL(env.Postgres.Data); err == nil { // fails while there is no data directory
		u.ArchiveWaitingBytes = waiting
	}
	return u
}

// volumes measures the file systems of the data directory and of pg_wal. Before the first clone, it measures the one
// on which the data directory will be created.
func volumes(dataDir string) []api.Volume {
	data := dataDir
	for data != filepath.Dir(data) {
		if _, err := os.Stat(data); !os.IsNotExist(err) {
			break
		}
		data = filepath.Dir(data)
	}
	out, seen := []api.Volume{}, map[uint64]bool{}
	for _, v := range []struct{ name, path string }{{"data", data}, {"wal", filepath.Join(dataDir, "pg_wal")}} {
		var st unix.Stat_t
		if unix.Stat(v.path, &st) != nil || seen[st.Dev] {
			continue
		}
		seen[st.Dev] = true
		if size, free, err := datadir.VolumeSpace(v.path); err == nil && size > 0 {
			out = append(out, api.Volume{Name: v.name, SizeBytes: size, FreeBytes: free})
		}
	}
	return out
}

func slots(state *api.State) []api.SlotUsage {
	out, server := []api.SlotUsage{}, state.Server
	if !server.Responding {
		return out
	}
	end := max(server.Location, server.Received, server.Replayed)
	for _, slot := range server.Slots {
		u := api.SlotUsage{
			Name:    slot.Name,
			Logical: !slot.Physical,
			Active:  slot.Active,
			Lost:    slot.WALStatus == "lost",
		}
		if slot.RestartLSN != 0 && !u.Lost {
			u.RetainedBytes = int64(pgstate.Behind(end, slot.RestartLSN))
		}
		out = append(out, u)
	}
	return out
}

// waitingWAL returns the size in bytes of the segments that are ready to be archived.
func waitingWAL(data *datadir.Dir) (int64, error) {
	files, err := os.ReadDir(data.Path("pg_wal/archive_status"))
	if err != nil {
		return 0, err
	}
	control, err := data.Control()
	var size int64
	for _, f := range files {
		if name, ready := strings.CutSuffix(f.Name(), ".ready"); ready && !strings.Contains(name, ".") {
			size += int64(control.WALSegmentSize)
		}
	}
	return size, err
}
