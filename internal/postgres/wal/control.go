// Package wal reads pg_control, WAL segments and timeline history files directly from disk. It needs no running
// server, starts no program and writes nothing.
package wal

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgstate"
)

// ControlState is the cluster state recorded in pg_control.
type ControlState uint32

// The cluster states, numbered as in PostgreSQL's DBState.
const (
	Startup            ControlState = iota
	ShutDown                        // clean shutdown of a primary
	ShutDownInRecovery              // clean shutdown of a standby
	ShuttingDown                    // shutdown checkpoint in progress, or crashed during it
	InCrashRecovery
	InArchiveRecovery // a running or crashed standby
	InProduction      // a running or crashed primary
)

// String returns the state as pg_controldata prints it.
func (c ControlState) String() string {
	names := []string{
		"starting up", "shut down", "shut down in recovery", "shutting down",
		"in crash recovery", "in archive recovery", "in production",
	}
	if int(c) < len(names) {
		return names[c]
	}
	return "unrecognized status code"
}

// ControlData holds the fields of global/pg_control that pgha uses.
type ControlData struct {
	SystemID uint64
	State    ControlState
	// Checkpoint is the start of the last checkpoint record. See ShutdownCheckpointEnd.
	Checkpoint pgstate.LSN
	// Redo is the LSN at which recovery from that checkpoint begins.
	Redo pgstate.LSN
	// Timeline is the timeline of the last checkpoint. Just after a promotion it is still the old timeline.
	Timeline pgstate.Timeline
	// MinRecoveryEnd is the LSN that a standby must replay to become consistent. It is zero if the server last ran as a
	// primary.
	MinRecoveryEnd         pgstate.LSN
	MinRecoveryEndTimeline pgstate.Timeline

	WALLogHints        bool
	MaxConnections     int
	MaxWorkerProcesses int
	MaxWALSenders      int
	MaxPreparedXacts   int
	MaxLocksPerXact    int
	WALBlockSize       uint32
	WALSegmentSize     uint32
	DataChecksums      bool
}

// ErrControl is returned when pg_control is unreadable or invalid.
var ErrControl = errors.New("pg_control")

// Offsets in ControlFileData on 64-bit little-endian machines. The fields up to the block sizes have the same offsets
// from PostgreSQL 12 to 18; only later fields have moved.
const (
	ctlSystemID      = 0
	ctlVersion       = 8
	ctlState         = 16
	ctlCheckpoint    = 32
	ctlRedo          = 40
	ctlTimeline      = 48
	ctlMinRecovery   = 136
	ctlMinRecoveryTL = 144
	ctlWALLogHints   = 176
	ctlMaxConn       = 180
	ctlMaxWorkers    = 184
	ctlMaxSenders    = 188
	ctlMaxPrepared   = 192
	ctlMaxLocks      = 196
	ctlFloatFormat   = 208
	ctlWALBlockSize  = 224
	ctlWALSegSize    = 228
	ctlChecksums     = 252
	ctlMaxSize       = 512
)

// controlVersion19 is the pg_control_version of PostgreSQL 19.
const controlVersion19 = 1905

// controlOffset translates an offset of PostgreSQL 18 for a pg_control_version.
func controlOffset(version uint32, offset int) int {
	switch {
	case version != controlVersion19 || offset < ctlMinRecovery:
		return offset
	case offset < ctlWALBlockSize: // after the longer checkpoint record
		return offset + 8
	case offset < ctlChecksums: // after slru_pages_per_segment
		return offset + 12
	}
	return offset + 16 // after data_checksum_version_init
}

// controlCRCOffset returns the offset of the checksum for a pg_control_version, or false if the version is unknown.
func controlCRCOffset(version uint32) (int, bool) {
	switch version {
	case 1201, 1300, 1700: // PostgreSQL 12; 13 to 16; 17
		return 288, true
	case 1800, controlVersion19: // PostgreSQL 18 added default_char_signedness
		return controlOffset(version, 292), true
	}
	return 0, false
}

// ReadControl reads global/pg_control without running pg_controldata. PostgreSQL rewrites the file in place, so a read
// can be torn; ReadControl retries if the checksum does not match. Errors wrap ErrControl. After a *LayoutError,
// pg_controldata may still be able to read the file: see proc.Runner.ReadControl.
func ReadControl(dataDir string) (ControlData, error) {
	path := filepath.Join(dataDir, "global", "pg_control")
	var raw []byte
	var err error
	for range 5 {
		if raw, err = fsutil.ReadSmall(path, ctlMaxSize); err != nil {
			return ControlData{}, fmt.Errorf("%w: %w", ErrControl, err)
		}
		var c ControlData
		c, err = parseControl(raw)
		if err == nil {
			return c, nil
		}
		if !errors.Is(err, errTorn) {
			break
		}
	}
	return ControlData{}, &LayoutError{Content: string(raw), cause: err}
}

var errTorn = errors.New("checksum mismatch")

// parseControl decodes pg_control and validates its checksum and its floating-point format field.
func parseControl(b []byte) (ControlData, error) {
	le := binary.LittleEndian
	if len(b) < 16 {
		return ControlData{}, fmt.Errorf("%w: file is too short (%d bytes)", ErrControl, len(b))
	}
	version := le.Uint32(b[ctlVersion:])
	at, known := controlCRCOffset(version)
	if !known {
		return ControlData{}, fmt.Errorf("%w: unknown layout version %d", ErrControl, version)
	}
	if len(b) < at+4 {
		return ControlData{}, fmt.Errorf("%w: file is too short (%d bytes)", ErrControl, len(b))
	}
	if crc32.Checksum(b[:at], crc32.MakeTable(crc32.Castagnoli)) != le.Uint32(b[at:]) {
		return ControlData{}, fmt.Errorf("%w: %w", ErrControl, errTorn)
	}
	field := func(offset int) []byte { return b[controlOffset(version, offset):] }
	if f := math.Float64frombits(le.Uint64(field(ctlFloatFormat))); f != 1234567.0 {
		return ControlData{}, fmt.Errorf("%w: unsupported layout: the floating-point format field is %v", ErrControl, f)
	}
	lsn := func(off int) pgstate.LSN { return pgstate.LSN(le.Uint64(field(off))) }
	num := func(off int) int { return int(int32(le.Uint32(field(off)))) }
	return ControlData{
		SystemID:               le.Uint64(b[ctlSystemID:]),
		State:                  ControlState(le.Uint32(b[ctlState:])),
		Checkpoint:             lsn(ctlCheckpoint),
		Redo:                   lsn(ctlRedo),
		Timeline:               pgstate.Timeline(le.Uint32(b[ctlTimeline:])),
		MinRecoveryEnd:         lsn(ctlMinRecovery),
		MinRecoveryEndTimeline: pgstate.Timeline(le.Uint32(field(ctlMinRecoveryTL))),
		WALLogHints:            field(ctlWALLogHints)[0] != 0,
		MaxConnections:         num(ctlMaxConn),
		MaxWorkerProcesses:     num(ctlMaxWorkers),
		MaxWALSenders:          num(ctlMaxSenders),
		MaxPreparedXacts:       num(ctlMaxPrepared),
		MaxLocksPerXact:        num(ctlMaxLocks),
		WALBlockSize:           le.Uint32(field(ctlWALBlockSize)),
		WALSegmentSize:         le.Uint32(field(ctlWALSegSize)),
		DataChecksums:          le.Uint32(field(ctlChecksums)) == 1,
	}, nil
}

// CheckpointSegment returns the name of the WAL segment that contains the last checkpoint, and whether the checkpoint
// is the first record in that segment.
func (c ControlData) CheckpointSegment() (name string, first bool) {
	at, size := uint64(c.Checkpoint), uint64(c.WALSegmentSize)
	return FileName(c.Timeline, at, size), at%size == LongHeaderSize
}

// CanRewind reports whether the data directory meets the requirement of pg_rewind (row H-080).
func (c ControlData) CanRewind() bool { return c.DataChecksums || c.WALLogHints }

// StandbyMinimums returns the lowest parameter values with which a standby can replay the WAL of the primary.
func (c ControlData) StandbyMinimums() map[string]int {
	return map[string]int{
		"max_connections": c.MaxConnections, "max_prepared_transactions": c.MaxPreparedXacts,
		"max_locks_per_transaction": c.MaxLocksPerXact, "max_worker_processes": c.MaxWorkerProcesses,
		"max_wal_senders": c.MaxWALSenders,
	}
}

// LayoutError reports a pg_control that ReadControl cannot decode. Only pg_controldata can show whether the file is
// corrupt or has another layout.
type LayoutError struct {
	// Content identifies the state of the file.
	Content string
	cause   error
}

func (e *LayoutError) Error() string { return e.cause.Error() }
func (e *LayoutError) Unwrap() error { return e.cause }

// ErrUntrusted is returned when pg_controldata warns that its own output may be wrong.
var ErrUntrusted = errors.New("pg_controldata reports a problem")

// ParseControldata decodes the output of pg_controldata in the C locale. It fails unless every field has a known form.
// The program exits with status 0 for a corrupt file too, so any output other than fields is an error.
func ParseControldata(stdout, stderr string) (ControlData, error) {
	if !strings.HasPrefix(stdout, "pg_control version number:") || stderr != "" {
		warning, _, _ := strings.Cut(stderr+stdout, "\n")
		return ControlData{}, fmt.Errorf("%w: %q", ErrUntrusted, warning)
	}
	fields := map[string]string{}
	for line := range strings.Lines(stdout) {
		label, value, _ := strings.Cut(line, ":")
		fields[label] = strings.TrimSpace(value)
	}
	var invalid []string
	check := func(label string, ok bool) {
		if !ok {
			invalid = append(invalid, label)
		}
	}
	number := func(label string, bits int) uint64 {
		n, err := strconv.ParseUint(fields[label], 10, bits)
		check(label, err == nil)
		return n
	}
	setting := func(name string) int { return int(number(name+" setting", 31)) }
	lsn := func(label string) pgstate.LSN {
		at, err := pgstate.ParseLSN(fields[label])
		check(label, err == nil)
		return at
	}
	const state, hints = "Database cluster state", "wal_log_hints setting"
	c := ControlData{
		SystemID:               number("Database system identifier", 64),
		Checkpoint:             lsn("Latest checkpoint location"),
		Redo:                   lsn("Latest checkpoint's REDO location"),
		Timeline:               pgstate.Timeline(number("Latest checkpoint's TimeLineID", 32)),
		MinRecoveryEnd:         lsn("Minimum recovery ending location"),
		MinRecoveryEndTimeline: pgstate.Timeline(number("Min recovery ending loc's timeline", 32)),
		WALLogHints:            fields[hints] == "on",
		MaxConnections:         setting("max_connections"),
		MaxWorkerProcesses:     setting("max_worker_processes"),
		MaxWALSenders:          setting("max_wal_senders"),
		MaxPreparedXacts:       setting("max_prepared_xacts"),
		MaxLocksPerXact:        setting("max_locks_per_xact"),
		WALBlockSize:           uint32(number("WAL block size", 32)),
		WALSegmentSize:         uint32(number("Bytes per WAL segment", 32)),
		DataChecksums:          number("Data page checksum version", 32) == 1,
	}
	check(hints, c.WALLogHints || fields[hints] == "off")
	for c.State <= InProduction && c.State.String() != fields[state] {
		c.State++
	}
	check(state, c.State <= InProduction)
	if len(invalid) > 0 {
		return ControlData{}, fmt.Errorf("missing or invalid in the output of pg_controldata: %q", invalid)
	}
	return c, nil
}
