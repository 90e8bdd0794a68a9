package config

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

// RecoveryTarget is the point to which a backup is restored, as the user wrote it. Exactly one of the fields that begin
// with To is set.
type RecoveryTarget struct {
	ToTime   string `json:"to_time,omitempty"`
	ToXID    string `json:"to_xid,omitempty"`
	ToLSN    string `json:"to_lsn,omitempty"`
	ToName   string `json:"to_name,omitempty"`
	ToLatest bool   `json:"to_latest,omitempty"`
	// Exclusive stops just before the time, transaction or WAL position instead of just after it.
	Exclusive bool `json:"exclusive,omitempty"`
	// Backup and Timeline override the automatic choice.
	Backup   string `json:"backup,omitempty"`
	Timeline uint32 `json:"timeline,omitempty"`
}

// Restore is pgha.restore, a point-in-time recovery that runs once per ID. The zero value means none.
type Restore struct {
	ID string
	RecoveryTarget
	// Member is the member to restore. If it is empty, pgha chooses one.
	Member string
	// Accept makes the restored member the leader as soon as it reaches the target.
	Accept bool
	// InPlace allows the primary to be overwritten if it is the only registered member.
	InPlace bool
}

// maxRestorePoint is the maximum length in bytes of a restore point's name (MAXFNAMELEN - 1).
const maxRestorePoint = 63

// Time returns ToTime, which must have a UTC offset. It returns the zero time if ToTime is empty or invalid.
func (t RecoveryTarget) Time() time.Time {
	text := strings.Replace(strings.TrimSpace(t.ToTime), "T", " ", 1)
	if utc, ok := strings.CutSuffix(t.ToTime, " UTC"); ok {
		text = strings.Replace(utc, "T", " ", 1) + "Z"
	}
	for _, clock := range []string{"2006-01-02 15:04:05", "2006-01-02 15:04"} {
		for _, zone := range []string{"Z07:00", "Z0700", "Z07", " Z07:00", " Z0700", " Z07"} {
			if at, err := time.Parse(clock+zone, text); err == nil {
				return at
			}
		}
	}
	return time.Time{}
}

// LSN returns ToLSN as a byte position. It returns zero if ToLSN is empty or invalid.
func (t RecoveryTarget) LSN() uint64 {
	high, low, _ := strings.Cut(t.ToLSN, "/")
	h, err := strconv.ParseUint(high, 16, 32)
	l, err2 := strconv.ParseUint(low, 16, 32)
	if err != nil || err2 != nil {
		return 0
	}
	return h<<32 | l
}

// Validate returns a Problem for the first invalid field. name converts a key such as to_time to the form in which the
// user wrote it.
func (t RecoveryTarget) Validate(name func(key string) string) error {
	invalid := func(key, value, want string) error {
		return Problem{Path: name(key), Value: quoteValue(value), Want: want}
	}
	given := 0
	for _, set := range []bool{t.ToTime != "", t.ToXID != "", t.ToLSN != "", t.ToName != "", t.ToLatest} {
		if set {
			given++
		}
	}
	// PostgreSQL ignores the epoch in the upper half, and IDs below 3 are reserved.
	xid, err := strconv.ParseUint(cmp.Or(t.ToXID, "3"), 10, 64)
	switch {
	case given != 1:
		return Problem{
			Want: fmt.Sprintf("expected exactly one recovery target, not %d: set %s, %s, %s, %s or %s", given,
				name("to_time"), name("to_xid"), name("to_lsn"), name("to_name"), name("to_latest")),
		}
	case t.ToTime != "" && t.Time().IsZero():
		return invalid("to_time", t.ToTime, "expected a time with a UTC offset, such as 2026-01-05 14:30:00+01")
	case err != nil || uint32(xid) < 3 || strings.HasPrefix(t.ToXID, "0"):
		return invalid("to_xid", t.ToXID, "expected a transaction ID, as returned by pg_current_xact_id()")
	case t.ToLSN != "" && t.LSN() == 0:
		return invalid("to_lsn", t.ToLSN, "expected a WAL position, such as 0/3000148")
	case len(t.ToName) > maxRestorePoint || strings.ContainsAny(t.ToName, "\x00\r\n"):
		return invalid("to_name", t.ToName, "expected the name of a restore point: one line of at most 63 bytes")
	case t.Exclusive && (t.ToLatest || t.ToName != ""):
		return invalid("exclusive", "true", "expected only with a time, a transaction ID or a WAL position")
	}
	return nil
}

// String describes the target in a few words.
func (t RecoveryTarget) String() string {
	before := ""
	if t.Exclusive {
		before = "just before "
	}
	switch {
	case t.ToTime != "":
		return before + t.Time().UTC().Format("2006-01-02 15:04:05.999999 UTC")
	case t.ToXID != "":
		return before + "the commit of transaction " + t.ToXID
	case t.ToLSN != "":
		return before + "WAL position " + t.ToLSN
	case t.ToName != "":
		return "restore point " + strconv.Quote(t.ToName)
	}
	return "the end of the WAL archive"
}

// restore reads pgha.restore. A restore discards data, so any mistake rejects the configuration.
func (r *dynamicReader) restore(path string, v any) Restore {
	section := r.mapping(path, v)
	if len(section) == 0 {
		return Restore{}
	}
	out := Restore{Accept: true}
	texts := map[string]*string{
		"id": &out.ID, "member": &out.Member, "backup": &out.Backup,
		"to_time": &out.ToTime, "to_xid": &out.ToXID, "to_lsn": &out.ToLSN, "to_name": &out.ToName,
	}
	flags := map[string]*bool{
		"to_latest": &out.ToLatest, "exclusive": &out.Exclusive, "accept": &out.Accept, "in_place": &out.InPlace,
	}
	for _, key := range sortedKeys(section) {
		value, want := section[key], ""
		switch text := textOf(value); {
		case value == nil:
		case texts[key] != nil:
			*texts[key] = text
		case flags[key] != nil:
			on, err := pgoptions.ParseBool(text)
			if *flags[key] = on; err != nil {
				want = "expected true or false"
			}
		case key == "timeline":
			n, err := strconv.ParseUint(text, 10, 32)
			if out.Timeline = uint32(n); err != nil {
				want = "expected a timeline number"
			}
		default:
			want = "unknown key: expected id, to_time, to_xid, to_lsn, to_name, to_latest, exclusive, backup, timeline, " +
				"member, in_place or accept"
		}
		if want != "" {
			r.reject(join(path, key), value, want)
		}
	}
	if out.ID == "" {
		r.fatal = append(r.fatal, Problem{
			Path: join(path, "id"),
			Want: "expected a name for this restore; each one runs once",
		})
	}
	if err := out.Validate(func(key string) string { return join(path, key) }); err != nil {
		r.fatal = append(r.fatal, err.(Problem)) //nolint:errorlint // Validate returns no other type
	}
	return out
}
