package config

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

// value is the type of a cluster setting. It points to the setting's field, and holds its default and range.
type value interface {
	// parse stores v in the field, or the default if v is nil. It reports an invalid value to r under path.
	parse(r *dynamicReader, path string, v any)
	// format returns the field as it is written in /config, or "" if it is not a single value.
	format() string
	// accepts describes the type and range for the reference page.
	accepts() string
}

func seconds(d time.Duration) int64 { return int64(d / time.Second) }

func formatSeconds(d time.Duration) string { return strconv.FormatFloat(d.Seconds(), 'f', -1, 64) }

// parseNumber parses a JSON number, or a string that contains one.
func parseNumber(v any) (f float64, ok bool) {
	f, err := strconv.ParseFloat(strings.TrimSpace(textOf(v)), 64)
	return f, err == nil && !math.IsNaN(f)
}

// boolean is true or false. An invalid value results in the default.
type boolean struct {
	field    *bool
	fallback bool
}

func (b boolean) parse(r *dynamicReader, path string, v any) {
	on, err := pgoptions.ParseBool(textOf(v))
	if err != nil {
		on = b.fallback
		if v != nil {
			r.replace(path, fmt.Sprintf("using %t", b.fallback), "%s: expected true or false", describeAny(v))
		}
	}
	*b.field = on
}

func (b boolean) format() string { return strconv.FormatBool(*b.field) }

func (boolean) accepts() string { return "boolean" }

// integer is a whole number without a unit. An invalid or too small value results in the default.
type integer[T ~int | ~int64] struct {
	field           *T
	fallback, least T
}

func (i integer[T]) parse(r *dynamicReader, path string, v any) {
	const largest = math.MaxInt32 << 20
	*i.field = i.fallback
	switch f, ok := parseNumber(v); {
	case v == nil:
	case !ok || math.Abs(f) > largest:
		r.replace(path, fmt.Sprintf("using %d", i.fallback), "%s: expected a plain whole number", describeAny(v))
	case int64(f) < int64(i.least):
		r.replace(path, fmt.Sprintf("using %d", i.fallback), "%s: expected at least %d", describeAny(v), i.least)
	default:
		*i.field = T(f)
	}
}

func (i integer[T]) format() string { return strconv.FormatInt(int64(*i.field), 10) }

func (i integer[T]) accepts() string { return fmt.Sprintf("integer, at least %d", i.least) }

// duration is a number of seconds or a time with a unit. An invalid or negative value results in the default.
type duration struct {
	field    *time.Duration
	fallback time.Duration
}

func (d duration) parse(r *dynamicReader, path string, v any) {
	*d.field = d.fallback
	switch given, err := pgoptions.ParseDuration(textOf(v)); {
	case v == nil:
	case err != nil || given < 0:
		r.replace(path, fmt.Sprintf("using %d", seconds(d.fallback)),
			"%s: expected a number of seconds", describeAny(v))
	default:
		*d.field = given
	}
}

func (d duration) format() string { return formatSeconds(*d.field) }

func (duration) accepts() string { return "duration" }

// optionalDuration is a duration, or a boolean that stands for ifTrue or zero. The default is zero.
type optionalDuration struct {
	field        *time.Duration
	ifTrue, most time.Duration
}

func (o optionalDuration) parse(r *dynamicReader, path string, v any) {
	*o.field = 0
	given, notDuration := pgoptions.ParseDuration(textOf(v))
	on, notBool := pgoptions.ParseBool(textOf(v))
	switch {
	case v == nil:
	case notDuration == nil && given >= 0 && given <= o.most:
		*o.field = given
	case notBool != nil:
		r.replace(path, "using false",
			"%s: expected true, false or a time of up to %d s", describeAny(v), seconds(o.most))
	case on:
		*o.field = o.ifTrue
	}
}

func (o optionalDuration) format() string {
	if *o.field == 0 {
		return "false"
	}
	return formatSeconds(*o.field)
}

func (o optionalDuration) accepts() string {
	return fmt.Sprintf("duration up to %d s; true is %d s", seconds(o.most), seconds(o.ifTrue))
}

// timing is a whole number of seconds that is clamped to its range. A value that is not a number rejects the
// configuration (C-008).
type timing struct {
	field                 *time.Duration
	fallback, least, most time.Duration
	// These apply instead while a member runs Patroni; see ForPatroniPeers.
	patroniFallback, patroniLeast time.Duration
}

func (t timing) parse(r *dynamicReader, path string, v any) {
	if r.patroniLimits {
		t.fallback, t.least = t.patroniFallback, t.patroniLeast
	}
	*t.field = t.fallback
	if v == nil {
		return
	}
	f, ok := parseNumber(v)
	if !ok {
		r.reject(path, v, "expected a whole number of seconds")
		return
	}
	if f != math.Trunc(f) {
		r.warn(path, "%s: fractions of a second are ignored", describeAny(v))
	}
	switch f = math.Trunc(f); {
	case f < t.least.Seconds():
		r.warn(path, "%s: using %d, the minimum", describeAny(v), seconds(t.least))
		*t.field = t.least
	case f > t.most.Seconds():
		r.warn(path, "%s: using %d, the maximum", describeAny(v), seconds(t.most))
		*t.field = t.most
	default:
		*t.field = time.Duration(f) * time.Second
	}
}

func (t timing) format() string { return formatSeconds(*t.field) }

func (t timing) accepts() string {
	if t.most == pgoptions.Longest {
		return fmt.Sprintf("seconds, at least %d", seconds(t.least))
	}
	return fmt.Sprintf("seconds, %d to %d", seconds(t.least), seconds(t.most))
}

// failoverTimeout is a duration that is clamped to less than half of the ttl. Above that, a quorum failover would be
// little faster than waiting for the lease.
type failoverTimeout struct {
	field           *time.Duration
	fallback, least time.Duration
	ttl             *time.Duration // set by an earlier row
}

func (t failoverTimeout) parse(r *dynamicReader, path string, v any) {
	most := *t.ttl/2 - 100*time.Millisecond
	*t.field = min(t.fallback, most)
	switch given, err := pgoptions.ParseDuration(textOf(v)); {
	case v == nil:
	case err != nil:
		r.replace(path, fmt.Sprintf("using %s", *t.field),
			"%s: expected a number of seconds, or a time such as 700ms", describeAny(v))
	case given < t.least:
		r.warn(path, "%s: using %s, the minimum", describeAny(v), t.least)
		*t.field = t.least
	case given > most:
		r.warn(path, "%s: using %s, the maximum with a ttl of %d s", describeAny(v), most, seconds(*t.ttl))
		*t.field = most
	default:
		*t.field = given
	}
}

func (t failoverTimeout) format() string { return formatSeconds(*t.field) }

func (t failoverTimeout) accepts() string {
	return "duration, " + formatSeconds(t.least) + " s to below `ttl/2`"
}

// failoverMethod is quorum or time. Another value rejects the configuration, because its author may rely on there being
// no failover before the lease expires.
type failoverMethod struct{ timeOnly *bool }

func (m failoverMethod) parse(r *dynamicReader, path string, v any) {
	*m.timeOnly = strings.EqualFold(textOf(v), "time")
	if v != nil && !*m.timeOnly && !strings.EqualFold(textOf(v), "quorum") {
		r.reject(path, v, "expected quorum or time")
	}
}

func (m failoverMethod) format() string {
	if *m.timeOnly {
		return "time"
	}
	return "quorum"
}

func (failoverMethod) accepts() string { return "`quorum`, `time`" }

// syncMode is a boolean or quorum. Another value rejects the configuration, because treating a typo as off would drop a
// durability guarantee.
type syncMode struct{ field *SyncMode }

func (m syncMode) parse(r *dynamicReader, path string, v any) {
	*m.field = SyncOff
	switch on, err := pgoptions.ParseBool(textOf(v)); {
	case v == nil:
	case strings.EqualFold(textOf(v), "quorum"):
		*m.field = SyncQuorum
	case err != nil:
		r.reject(path, v, "expected true, false or quorum")
	case on:
		*m.field = SyncOn
	}
}

func (m syncMode) format() string { return m.field.String() }

func (syncMode) accepts() string { return "`off`, `on`, `quorum`" }

// custom is a setting with its own parse function.
type custom[T any] struct {
	field *T
	read  func(r *dynamicReader, path string, v any) T
	kind  string
}

// parsedBy returns a value that read parses. read is also called with nil, for the default. kind names the type in the
// reference page.
func parsedBy[T any](field *T, read func(r *dynamicReader, path string, v any) T, kind string) custom[T] {
	return custom[T]{field: field, read: read, kind: kind}
}

func (c custom[T]) parse(r *dynamicReader, path string, v any) { *c.field = c.read(r, path, v) }

func (custom[T]) format() string { return "" }

func (c custom[T]) accepts() string { return c.kind }
