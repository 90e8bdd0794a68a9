package config

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/pgoptions"
)

// limits are the smallest and the default values of the timing keys.
type limits struct {
	ttlMin, loopMin, retryMin             time.Duration
	ttlDefault, loopDefault, retryDefault time.Duration
}

// pghaLimits hold in a cluster of pgha members only.
func pghaLimits() limits {
	return limits{
		ttlMin: 3 * time.Second, loopMin: time.Second, retryMin: time.Second,
		ttlDefault: defaultTTL, loopDefault: defaultLoopWait, retryDefault: defaultRetryTimeout,
	}
}

// patroniLimits are what a Patroni makes of the same keys (C-007).
func patroniLimits() limits {
	return limits{
		ttlMin: 20 * time.Second, loopMin: time.Second, retryMin: 3 * time.Second,
		ttlDefault: 30 * time.Second, loopDefault: 10 * time.Second, retryDefault: 10 * time.Second,
	}
}

// ParseDynamic reads the value of the key config. It is tolerant: a bad value gives a warning and
// the default, an unknown key is left alone (C-006 to C-009). An error means that the whole text
// must be refused and the configuration in force kept (C-008): no JSON object, a timing key that
// is no number, or PostgreSQL parameters that are no mapping.
func ParseDynamic(text []byte) (Dynamic, []Warning, error) {
	m, err := decodeObject(text)
	if err != nil {
		return Dynamic{}, nil, fmt.Errorf("dynamic config: %w", err)
	}
	r := &dynamicReader{values: m}
	d := Dynamic{Raw: slices.Clone(text)}
	r.timing(&d, pghaLimits())
	r.cluster(&d)
	r.takeover(&d)
	d.Slots, d.IgnoreSlots = r.slots(), append(r.ignoreSlots(), r.unclear...)
	d.StandbyCluster = r.standbyCluster()
	r.postgresql(&d.PostgreSQL)
	r.unknownKeys()
	if err := r.fatal.err(); err != nil {
		return Dynamic{}, r.warnings, fmt.Errorf("dynamic config: %w", err)
	}
	d.StandbyUnclear = d.StandbyCluster == nil && !isFalsy(m["standby_cluster"])
	d.WrittenMode, d.WrittenFailsafe = d.SynchronousMode, d.FailsafeMode
	if d.StandbyCluster != nil { // it acknowledges no commits that somebody could wait for, or lose
		d.SynchronousMode, d.FailsafeMode = SyncOff, false
	}
	return d, r.warnings, nil
}

// Refusal says why a new text may not take the place of the present one; empty: it may. What stands there already may stay, so
// that everything else can be changed.
func Refusal(before, after []byte) string {
	was, old, unread := ParseDynamic(before)
	is, warnings, _ := ParseDynamic(after)
	if is.StandbyCluster != nil && is.StandbyCluster.Host == "" && is.StandbyCluster.RestoreCommand == "" && was.StandbyCluster == nil && unread == nil {
		return whyNoHost
	}
	if was.StandbyCluster != nil && is.StandbyUnclear {
		return "standby_cluster: " + WhyUnclear
	}
	for _, w := range warnings {
		if w.Refuse && !slices.Contains(old, w) {
			return w.String()
		}
	}
	return ""
}

// ForPatroniPeers gives the timing that a Patroni makes of the same text: ttl is at least 20 s and
// 30 s by default. While a Patroni is a member all must count alike, or leases and promises
// would not match.
func (d Dynamic) ForPatroniPeers() Dynamic {
	m, err := decodeObject(d.Raw)
	if err != nil {
		m = nil
	}
	r := &dynamicReader{values: m}
	r.timing(&d, patroniLimits())
	r.takeover(&d) // its bound follows the ttl
	return d
}

// dynamicReader takes values out of a JSON object.
type dynamicReader struct {
	values   map[string]any
	warnings []Warning
	fatal    Problems
	// unclear are slots of which nobody can say what was meant: a mistake drops none.
	unclear []SlotPattern
}

func (r *dynamicReader) warn(path, format string, args ...any) {
	r.warnings = append(r.warnings, Warning{Path: path, Message: fmt.Sprintf(format, args...)})
}

// refuse warns of what nobody may write anew. An agent that finds it goes on without it.
func (r *dynamicReader) refuse(path, format string, args ...any) {
	r.warn(path, format, args...)
	r.warnings[len(r.warnings)-1].Refuse = true
}

func (r *dynamicReader) unknown(path, want string) {
	r.warnings = append(r.warnings, Warning{Path: path, Message: want, Unknown: true})
}

// longestTTL is what the fencer takes: a deadline further away is nobody's wish.
const longestTTL = time.Hour

// timing reads ttl, loop_wait and retry_timeout and makes them fit: loop_wait gives way first,
// then retry_timeout (C-007).
func (r *dynamicReader) timing(d *Dynamic, l limits) {
	ttl := r.timingKey("ttl", l.ttlDefault, l.ttlMin, longestTTL)
	loop := r.timingKey("loop_wait", l.loopDefault, l.loopMin, pgoptions.Longest)
	retry := r.timingKey("retry_timeout", l.retryDefault, l.retryMin, pgoptions.Longest)
	d.TTL, d.LoopWait, d.RetryTimeout = fitTiming(ttl, loop, retry)
	if d.LoopWait != loop || d.RetryTimeout != retry {
		r.warn("loop_wait", "loop_wait + 2*retry_timeout must not exceed ttl (%d s): using loop_wait %d and retry_timeout %d",
			seconds(ttl), seconds(d.LoopWait), seconds(d.RetryTimeout))
	}
}

// fitTiming enforces loop_wait + 2*retry_timeout <= ttl, in whole seconds.
func fitTiming(ttl, loop, retry time.Duration) (fittedTTL, fittedLoop, fittedRetry time.Duration) {
	const least = time.Second
	switch {
	case loop+2*retry <= ttl:
	case least+2*retry > ttl:
		loop, retry = least, ((ttl - least) / 2).Truncate(time.Second)
	default:
		loop = ttl - 2*retry
	}
	return ttl, loop, retry
}

func seconds(d time.Duration) int64 { return int64(d / time.Second) }

func (r *dynamicReader) timingKey(key string, def, least, most time.Duration) time.Duration {
	v := r.values[key]
	if v == nil {
		return def
	}
	f, err := strconv.ParseFloat(strings.TrimSpace(textOf(v)), 64)
	if err != nil || math.IsNaN(f) {
		r.fatal = append(r.fatal, Problem{Path: key, Value: describeAny(v), Want: "want a whole number of seconds"})
		return def
	}
	if f != math.Trunc(f) {
		r.warn(key, "%s: fractions of seconds are cut off", describeAny(v))
	}
	switch f = math.Trunc(f); {
	case f < least.Seconds():
		r.warn(key, "%s: using %d, the minimum", describeAny(v), seconds(least))
		return least
	case f > most.Seconds():
		r.warn(key, "%s: using %d, the maximum", describeAny(v), seconds(most))
		return most
	}
	return time.Duration(f) * time.Second
}

// cluster reads the plain keys.
func (r *dynamicReader) cluster(d *Dynamic) {
	d.MaximumLagOnFailover = Bytes(r.integer("maximum_lag_on_failover", int64(defaultMaximumLag), 0))
	d.CheckTimeline = r.boolean("check_timeline")
	d.MaximumLagOnSyncnode = Bytes(r.integer("maximum_lag_on_syncnode", -1, -1))
	d.MaxTimelinesHistory = int(r.integer("max_timelines_history", 0, 0))
	d.PrimaryStartTimeout = r.duration(r.present("primary_start_timeout", "master_start_timeout"), 300*time.Second)
	d.PrimaryStopTimeout = r.duration(r.present("primary_stop_timeout", "master_stop_timeout"), 0)
	d.SynchronousMode = r.syncMode()
	d.SynchronousModeStrict = r.boolean("synchronous_mode_strict")
	d.SynchronousNodeCount = int(r.integer("synchronous_node_count", 1, 1))
	d.FailsafeMode = r.boolean("failsafe_mode")
	d.Pause = r.boolean("pause")
	d.MemberSlotsTTL = r.duration("member_slots_ttl", 30*time.Minute)
}

// present gives the first of several names for a setting that is there. A mapping with nothing in it is not.
func (r *dynamicReader) present(names ...string) string {
	for _, name := range names {
		if m, ok := r.values[name].(map[string]any); r.values[name] != nil && (!ok || len(m) > 0) {
			return name
		}
	}
	return names[0]
}

func (r *dynamicReader) integer(key string, def, least int64) int64 {
	v := r.values[key]
	if v == nil {
		return def
	}
	f, err := strconv.ParseFloat(strings.TrimSpace(textOf(v)), 64)
	if _, isBool := v.(bool); err != nil || isBool || math.IsNaN(f) || math.Abs(f) > math.MaxInt32*1024.0*1024.0 {
		r.warn(key, "%s: want a plain whole number; using %d", describeAny(v), def)
		return def
	}
	if int64(f) < least {
		r.warn(key, "%s: want at least %d; using %d", describeAny(v), least, def)
		return def
	}
	return int64(f)
}

func (r *dynamicReader) duration(key string, def time.Duration) time.Duration {
	v := r.values[key]
	if v == nil {
		return def
	}
	d, err := pgoptions.ParseDuration(textOf(v))
	if err != nil || d < 0 {
		r.warn(key, "%s: want a number of seconds; using %d", describeAny(v), seconds(def))
		return def
	}
	return d
}

// boolean reads a flag; what is not there or cannot be read is off.
func (r *dynamicReader) boolean(key string) bool {
	v := r.values[key]
	if v == nil {
		return false
	}
	b, err := pgoptions.ParseBool(textOf(v))
	if err != nil {
		r.warn(key, "%s: want true or false; using false", describeAny(v))
		return false
	}
	return b
}

func (r *dynamicReader) syncMode() SyncMode {
	const key = "synchronous_mode"
	v := r.values[key]
	if v == nil {
		return SyncOff
	}
	if strings.EqualFold(textOf(v), "quorum") {
		return SyncQuorum
	}
	b, err := pgoptions.ParseBool(textOf(v))
	if err != nil {
		// Reading a misspelt word as "off" would drop a promise; better to keep what is in force.
		r.fatal = append(r.fatal, Problem{Path: key, Value: describeAny(v), Want: "want true, false or quorum"})
		return SyncOff
	}
	if b {
		return SyncOn
	}
	return SyncOff
}

// slots reads the permanent slots under the first of their three keys that is there.
func (r *dynamicReader) slots() (list []Slot) {
	key := r.present("permanent_replication_slots", "permanent_slots", "slots")
	m, ok := r.values[key].(map[string]any)
	if v := r.values[key]; v != nil && !ok {
		r.warn(key, "%s: want a mapping of slot names; all slots are left as they are", describeAny(v))
		r.unclear = append(r.unclear, SlotPattern{})
	}
	for _, name := range sortedKeys(m) {
		if slot, wrong := permanentSlot(name, m[name]); wrong != "" {
			r.warn(key+"."+name, "%s; the slot is left as it is", wrong)
			r.unclear = append(r.unclear, SlotPattern{Name: name})
		} else {
			list = append(list, slot)
		}
	}
	return list
}

func permanentSlot(name string, v any) (s Slot, wrong string) {
	if name == "" || len(name) > 63 || strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789_") != "" {
		return s, "want a name of a to z, 0 to 9 and _, 63 at most"
	}
	s.Name = name
	m, ok := v.(map[string]any)
	if !ok && !isFalsy(v) {
		return s, describeAny(v) + ": want a mapping, or nothing for a physical slot"
	}
	database, plugin := textOf(m["database"]), textOf(m["plugin"])
	s.ClusterType = textOf(m["cluster_type"])
	switch kind := textOf(m["type"]); {
	case kind == "physical", kind == "" && database == "" && plugin == "":
		return s, ""
	case kind != "" && kind != "logical":
		return s, describeAny(kind) + ": want the type physical or logical"
	case database == "" || plugin == "":
		return s, "a logical slot needs database and plugin"
	}
	s.Database, s.Plugin = database, plugin
	return s, ""
}

// ignoreSlots reads what the slots are like that are somebody else's business.
func (r *dynamicReader) ignoreSlots() (list []SlotPattern) {
	const key = "ignore_slots"
	entries, ok := r.values[key].([]any)
	if v := r.values[key]; !isFalsy(v) && !ok {
		r.warn(key, "%s: want a list of mappings; ignored", describeAny(v))
	}
	for _, e := range entries {
		m, ok := e.(map[string]any)
		if !ok {
			r.warn(key, "%s: want a mapping with name, type, database or plugin; ignored", describeAny(e))
			continue
		}
		list = append(list, SlotPattern{textOf(m["name"]), textOf(m["type"]), textOf(m["database"]), textOf(m["plugin"])})
	}
	return list
}

// isFalsy says that a setting is as good as not given.
func isFalsy(v any) bool { return !pgoptions.Truthy(v) || textOf(v) == "0" }

// describeAny shows a JSON value in a message.
func describeAny(v any) string { return fromAny(v).describe() }

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

// localOnlyKeys are postgresql settings that count in the local file only (C-005).
func localOnlyKeys() []string {
	return []string{"connect_address", "proxy_address", "listen", "config_dir", "data_dir", "pgpass", "authentication"}
}

// postgresql reads the postgresql section key by key, so that one bad value does not take
// others with it.
func (r *dynamicReader) postgresql(into *PostgresOptions) {
	const section = "postgresql"
	v := r.values[section]
	if v == nil {
		return
	}
	m, ok := v.(map[string]any)
	if !ok {
		r.fatal = append(r.fatal, Problem{Path: section, Value: describeAny(v), Want: "want a mapping"})
		return
	}
	all := fromAny(m)
	for _, key := range all.keys {
		value, here := all.values[key], join(section, key)
		if slices.Contains(localOnlyKeys(), key) {
			r.warn(here, "is read from the local file only")
			continue
		}
		isParameters := strings.HasPrefix(key, "parameters")
		if isParameters && value.kind != mapNode && value.kind != nullNode {
			r.fatal = append(r.fatal, Problem{Path: here, Value: describeAny(m[key]), Want: "want a mapping"})
			continue
		}
		r.postgresqlKey(key, value, all, into, isParameters)
	}
}

func (r *dynamicReader) postgresqlKey(key string, value, all *node, into *PostgresOptions, keepGoodPart bool) {
	one := newMap("")
	one.set(key, value)
	// The list of methods is needed to tell the section of a method from a mistake.
	for _, name := range []string{"create_replica_methods", "create_replica_method"} {
		if list := all.get(name); list != nil && list.kind == listNode && key != name && value.kind == mapNode {
			one.set(name, list)
		}
	}
	d := newDecoder()
	d.unknownKey = func(section, key string, _ *node, siblings []string) {
		r.unknown(join(section, key), cmp.Or(unknownKey(section, key, inDynamic, siblings), "unknown key: nothing reads it"))
	}
	next := *into
	d.structure("postgresql", one, reflect.ValueOf(&next).Elem())
	for _, p := range d.problems {
		r.warn(p.Path, "%s: %s; ignored", p.Value, p.Want)
	}
	if len(d.problems) > 0 && !keepGoodPart {
		return
	}
	*into = next
	switch key {
	case "pg_hba", "pg_hba_primary", "pg_hba_replica", "pg_hba_standby_leader":
		for _, line := range accessLines(texts(value)) {
			if err := checkAccess(line); err != nil {
				r.refuse(join("postgresql", key), "%s: %s; no server starts with it", quoteValue(line), err)
			}
		}
	case "parameters", "parameters_primary", "parameters_replica", "parameters_standby_leader":
		for _, p := range []map[string]string{into.Parameters, into.ParametersPrimary, into.ParametersReplica, into.ParametersStandbyLeader} {
			dropHarmful(key, p, func(path, message string) { r.refuse(path, "%s", message) })
		}
		for _, name := range sortedKeys(into.Parameters) {
			if want := misplacedParameter(name); want != "" && key == "parameters" {
				r.unknown(join("postgresql.parameters", name), want)
			}
		}
	case "basebackup":
		into.BaseBackup = r.options(join("postgresql", key), into.BaseBackup, pgoptions.BaseBackup())
	case "rewind":
		into.Rewind = r.options(join("postgresql", key), into.Rewind, pgoptions.Rewind())
	}
}

// options leaves out what the program does not get. A copy without an option that cannot work is better than none.
func (r *dynamicReader) options(path string, list CommandOptions, program pgoptions.Program) CommandOptions {
	pass, dropped, refused := list.judge(path, program, 0)
	for _, p := range dropped {
		r.warn(p.Path, "left out: %s", p.Want)
	}
	for _, p := range refused {
		r.refuse(p.Path, "%s", Problem{Value: p.Value, Want: p.Want}.Error())
	}
	return pass
}

// unknownKeys points out keys that look like misspelt ones. Others may belong to newer versions or
// other programs.
func (r *dynamicReader) unknownKeys() {
	known := append(dynamicKeys(), "postgresql", pghaSection)
	for _, key := range sortedKeys(r.values) {
		if slices.Contains(known, key) {
			continue
		}
		if want := unknownKey("", key, inDynamic, known); want != "" {
			r.unknown(key, want)
		}
	}
}
