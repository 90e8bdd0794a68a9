package proc

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/postgres/datadir"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// controldataTimeout limits the runs of pg_controldata for one read.
const controldataTimeout = 5 * time.Second

// ReadControl is like wal.ReadControl, but uses the pg_controldata at the path program for a layout that pgha does not
// know.
func (r Runner) ReadControl(program, dataDir string) (wal.ControlData, error) {
	return new(ControlCache).Read(r, program, dataDir)
}

// ControlCache runs pg_controldata only when pg_control has changed, for callers that poll. It is safe for concurrent
// use.
type ControlCache struct{ last atomic.Pointer[cachedControl] }

type cachedControl struct {
	content string
	data    wal.ControlData
}

// Read is like Runner.ReadControl.
func (cache *ControlCache) Read(r Runner, program, dataDir string) (wal.ControlData, error) {
	for attempt := 1; ; attempt++ {
		c, err := wal.ReadControl(dataDir)
		before, undecoded := errors.AsType[*wal.LayoutError](err)
		if !undecoded {
			return c, err
		}
		if last := cache.last.Load(); last != nil && last.content == before.Content {
			return last.data, nil
		}
		c, failure := r.controldata(program, dataDir)
		_, err = wal.ReadControl(dataDir)
		after, _ := errors.AsType[*wal.LayoutError](err)
		unchanged := after != nil && after.Content == before.Content
		switch {
		case errors.Is(failure, wal.ErrUntrusted) && !unchanged && attempt < 3: // the program's read may have been torn
			continue
		case failure != nil:
			return c, fmt.Errorf("%w; could not read it with %s either: %w", before, program, failure)
		case unchanged:
			if previous := cache.last.Swap(&cachedControl{before.Content, c}); previous == nil {
				r.Log.Info("reading pg_control with pg_controldata", zap.String("reason", before.Error()))
			}
		}
		return c, nil
	}
}

func (r Runner) controldata(program, dataDir string) (wal.ControlData, error) {
	ctx, cancel := context.WithTimeout(context.Background(), controldataTimeout)
	defer cancel()
	// The checksum does not reveal a program of another version whose fields differ only in their order.
	have, err := MajorVersionAs(ctx, r.Credential, program)
	need, err2 := datadir.MajorVersion(dataDir)
	if err := errors.Join(err, err2); err != nil {
		return wal.ControlData{}, err
	}
	if have != need {
		return wal.ControlData{}, fmt.Errorf("it is version %d, but the data requires %d: check postgresql.bin_dir",
			have, need)
	}
	var stdout strings.Builder
	stderr, err := r.Run(ctx, Cmd{
		Name:   "pg_controldata",
		Path:   program,
		Args:   []string{"-D", dataDir},
		Stdout: &stdout,
	})
	if err != nil {
		return wal.ControlData{}, err
	}
	return wal.ParseControldata(stdout.String(), stderr)
}
