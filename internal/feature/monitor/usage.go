package monitor

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/election"
	"github.com/pgha/pgha/internal/feature"
	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/restapi"
)

// registerUsage adds the metrics and the measurement of disk space, retained WAL and replication lag. It is periodic,
// so that no request waits for a disk, and it sends no request to PostgreSQL or the consensus store.
func registerUsage(host *feature.Host) {
	dataDir := host.Settings().Config.PostgreSQL.DataDir
	var lag lagClock
	host.AddService(feature.Service{Name: "disk usage and lag", Run: func(ctx context.Context, env feature.Env) error {
		for ok := true; ok; ok = env.Tick(ctx, feature.TickInterval) {
			host.REST.SetUsage(sample(env, dataDir, &lag))
		}
		return nil
	}})
	host.Metrics.MustRegister(usageCollector(host.REST.Usage))
}

func sample(env feature.Env, dataDir string, lag *lagClock) *restapi.Usage {
	state := env.Status()
	u := &restapi.Usage{
		SampledAt: time.Now().UTC(),
		Volumes:   volumes(dataDir),
		Slots:     slots(state),
		Lag:       lag.observe(state),
	}
	if waiting, err := waitingWAL(env.Postgres.Data); err == nil { // fails while there is no data directory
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
		u := restapi.SlotUsage{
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

// maxMarks limits the memory of a standby that lags for a long time.
const maxMarks = 1024

// mark records when a position of the leader was first observed.
type mark struct {
	lsn pgstate.LSN
	at  election.Instant
}

// lagClock converts lag in bytes to lag in seconds with the local clock alone. The usual formula, the age of the last
// replayed commit, grows on an idle cluster and depends on the primary's clock.
type lagClock struct {
	marks []mark // positions that are not replayed yet, ascending
}

// observe returns the lag of the local server, or nil unless it is a standby with a known position.
func (c *lagClock) observe(state *restapi.State) *restapi.Lag {
	s := state.Server
	if s.IsPrimary() {
		c.marks = nil
		return nil
	}
	if !s.Responding || s.Replayed == 0 {
		return nil
	}
	end := max(state.View.LeaderOptime, s.LatestEnd, s.Received)
	// A position beyond the end belongs to a former leader, and will never be replayed.
	c.marks = slices.DeleteFunc(c.marks, func(m mark) bool { return m.lsn <= s.Replayed || m.lsn > end })
	if end <= s.Replayed {
		return &restapi.Lag{}
	}
	if n := len(c.marks); n == 0 || c.marks[n-1].lsn < end {
		c.add(mark{end, s.ObservedAt})
	}
	return &restapi.Lag{Bytes: int64(end - s.Replayed), Seconds: (s.ObservedAt - c.marks[0].at).Seconds()}
}

// add appends m. When the list is full, it removes the mark whose neighbors are closest in time, which keeps the marks
// evenly spaced.
func (c *lagClock) add(m mark) {
	c.marks = append(c.marks, m)
	if len(c.marks) <= maxMarks {
		return
	}
	span := func(i int) election.Instant { return c.marks[i+1].at - c.marks[i-1].at }
	closest := 1
	for i := 2; i < len(c.marks)-1; i++ {
		if span(i) < span(closest) {
			closest = i
		}
	}
	c.marks = slices.Delete(c.marks, closest, closest+1)
}
