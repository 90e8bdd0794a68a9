package wal

import (
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/pgha/pgha/internal/base/pgstate"
)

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
