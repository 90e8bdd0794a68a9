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

	"github.com/pgha/pgha/internal/base/pgoptions"
)

// limits are the smallest and the default values of the timing keys.
type limits struct {
	ttlMin, loopMin, retryMin             time.Duration
	ttlDefault, loopDefault, retryDefault time.Duration
}

// pghaLimits returns the limits for a cluster of only pgha members.
func pghaLimits() limits {
	return limits{
		ttlMin: 3 * time.Second, loopMin: time.Second, retryMin: time.Second,
		ttlDefault: defaultTTL, loopDefault: defaultLoopWait, retryDefault: defaultRetryTimeout,
	}
}

// patroniLimits returns Patroni's limits for the same keys (C-007).
func patroniLimits() limits {
	return limits{
		ttlMin: 20 * time.Second, loopMin: time.Second, retryMin: 3 * time.Second,
		ttlDefault: 30 * time.Second, loopDefault: 10 * time.Second, retryDefault: 10 * time.Second,
	}
}

// ParseDynamic parses the value of the config key. An invalid value results in a warning and the default, and unknown
// keys are ignored (C-006 to C-009). An error means that the whole value must be rejected and the current configuration
// kept (C-008), for example if it is not a JSON object, a timing key is not a number, or the PostgreSQL parameters are
// not a mapping.
func ParseDynamic(text []byte) (Dynamic, []Warning, error) {
	m, err := decodeObject(text)
	if err != nil {
		return Dynamic{}, nil, fmt.Errorf("dynamic config: %w", err)
	}
	r := &dynamicReader{values: m}
	d := Dynamic{Raw: slices.Clone(text)}
	r.timing(&d, pghaLimits())
	r.cluster(&d)
	r.failover(&d)
	d.Slots, d.IgnoreSlots = r.slots(), append(r.ignoreSlots(), r.unclear...)
	d.StandbyCluster = r.standbyCluster()
	r.postgresql(&d.PostgreSQL)
	r.backup(&d)
	r.unknownKeys()
	if err := r.fatal.err(); err != nil {
		return Dynamic{}, r.warnings, fmt.Errorf("dynamic config: %w", err)
	}
	d.StandbyUnclear = d.StandbyCluster == nil && !isFalsy(m["standby_cluster"])
	d.WrittenMode, d.WrittenFailsafe = d.SynchronousMode, d.FailsafeMode
	if d.StandbyCluster != nil { // a standby cluster acknowledges no commits
		d.SynchronousMode, d.FailsafeMode = SyncOff, false
	}
	return d, r.warnings, nil
}

// Refusal returns why after must not replace before, or "" if it may. Problems that already exist in before are
// tolerated, so that other keys can still be changed.
func Refusal(before, after []byte) string {
	was, old, unread := ParseDynamic(before)
	is, warnings, _ := ParseDynamic(after)
	if is.StandbyCluster != nil && is.StandbyCluster.Host == "" && is.StandbyCluster.RestoreCommand == "" && was.StandbyCluster == nil &&
		unread == nil {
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

// ForPatroniPeers returns the timing that Patroni derives from the same JSON, where ttl is at least 20 s and defaults
// to 30 s. While a member runs Patroni, all members must use these values, or leases and failsafe promises would not
// match.
func (d Dynamic) ForPatroniPeers() Dynamic {
	m, err := decodeObject(d.Raw)
	if err != nil {
		m = nil
	}
	r := &dynamicReader{values: m}
	r.timing(&d, patroniLimits())
	r.failover(&d) // its limit depends on the ttl
	return d
}

// dynamicReader extracts values from a JSON object.
type dynamicReader struct {
	values   map[string]any
	warnings []Warning
	fatal    Problems
	// unclear matches slots with an invalid definition, so that a mistake does not drop them.
	unclear []SlotPattern
}

func (r *dynamicReader) warn(path, format string, args ...any) {
	r.warnings = append(r.warnings, Warning{Path: path, Message: fmt.Sprintf(format, args...)})
}

// refuse records a warning for a value that must not be written. An agent that finds it ignores it.
func (r *dynamicReader) refuse(path, format string, args ...any) {
	r.warn(path, format, args...)
	r.warnings[len(r.warnings)-1].Refuse = true
}

func (r *dynamicReader) unknown(path, want string) {
	r.warnings = append(r.warnings, Warning{Path: path, Message: want, Unknown: true})
}

// longestTTL is the longest deadline that the fencer accepts.
const longestTTL = time.Hour

// timing reads ttl, loop_wait and retry_timeout. If they do not fit, it reduces loop_wait first and then retry_timeout
// (C-007).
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

func (r *dynamicReader) timingKey(key string, def, least, limit time.Duration) time.Duration {
	v := r.values[key]
	if v == nil {
		return def
	}
	f, err := strconv.ParseFloat(strings.TrimSpace(textOf(v)), 64)
	if err != nil || math.IsNaN(f) {
		r.fatal = append(r.fatal, Problem{Path: key, Value: describeAny(v), Want: "expected a whole number of seconds"})
		return def
	}
	if f != math.Trunc(f) {
		r.warn(key, "%s: fractions of a second are ignored", describeAny(v))
	}
	switch f = math.Trunc(f); {
	case f < least.Seconds():
		r.warn(key, "%s: using %d, the minimum", describeAny(v), seconds(least))
		return least
	case f > limit.Seconds():
		r.warn(key, "%s: using %d, the maximum", describeAny(v), seconds(limit))
		return limit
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

// present returns the first of a setting's names that is set. An empty mapping counts as unset.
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
		r.warn(key, "%s: expected a plain whole number; using %d", describeAny(v), def)
		return def
	}
	if int64(f) < least {
		r.warn(key, "%s: expected at least %d; using %d", describeAny(v), least, def)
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
		r.warn(key, "%s: expected a number of seconds; using %d", describeAny(v), seconds(def))
		return def
	}
	return d
}

// boolean reads a flag. A missing or invalid value is false.
func (r *dynamicReader) boolean(key string) bool {
	v := r.values[key]
	if v == nil {
		return false
	}
	b, err := pgoptions.ParseBool(textOf(v))
	if err != nil {
		r.warn(key, "%s: expected true or false; using false", describeAny(v))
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
		// Treating a typo as "off" would drop a durability guarantee, so keep the current configuration.
		r.fatal = append(r.fatal, Problem{Path: key, Value: describeAny(v), Want: "expected true, false or quorum"})
		return SyncOff
	}
	if b {
		return SyncOn
	}
	return SyncOff
}

// slots reads the permanent slots from the first of their three keys that is set.
func (r *dynamicReader) slots() (list []Slot) {
	key := r.present("permanent_replication_slots", "permanent_slots", "slots")
	m, ok := r.values[key].(map[string]any)
	if v := r.values[key]; v != nil && !ok {
		r.warn(key, "%s: expected a mapping of slot names; no slot is changed", describeAny(v))
		r.unclear = append(r.unclear, SlotPattern{})
	}
	for _, name := range sortedKeys(m) {
		if slot, wrong := permanentSlot(name, m[name]); wrong != "" {
			r.warn(key+"."+name, "%s; the slot is not changed", wrong)
			r.unclear = append(r.unclear, SlotPattern{Name: name})
		} else {
			list = append(list, slot)
		}
	}
	return list
}

func permanentSlot(name string, v any) (s Slot, wrong string) {
	if name == "" || len(name) > 63 || strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789_") != "" {
		return s, "expected a name of at most 63 characters from a-z, 0-9 and _"
	}
	s.Name = name
	m, ok := v.(map[string]any)
	if !ok && !isFalsy(v) {
		return s, describeAny(v) + ": expected a mapping, or nothing for a physical slot"
	}
	database, plugin := textOf(m["database"]), textOf(m["plugin"])
	s.ClusterType = textOf(m["cluster_type"])
	switch kind := textOf(m["type"]); {
	case kind == "physical", kind == "" && database == "" && plugin == "":
		return s, ""
	case kind != "" && kind != "logical":
		return s, describeAny(kind) + ": expected the type physical or logical"
	case database == "" || plugin == "":
		return s, "a logical slot needs database and plugin"
	}
	s.Database, s.Plugin = database, plugin
	return s, ""
}

// ignoreSlots reads the patterns of slots that pgha does not manage.
func (r *dynamicReader) ignoreSlots() (list []SlotPattern) {
	const key = "ignore_slots"
	entries, ok := r.values[key].([]any)
	if v := r.values[key]; !isFalsy(v) && !ok {
		r.warn(key, "%s: expected a list of mappings; ignored", describeAny(v))
	}
	for _, e := range entries {
		m, ok := e.(map[string]any)
		if !ok {
			r.warn(key, "%s: expected a mapping with name, type, database or plugin; ignored", describeAny(e))
			continue
		}
		list = append(list, SlotPattern{textOf(m["name"]), textOf(m["type"]), textOf(m["database"]), textOf(m["plugin"])})
	}
	return list
}

// isFalsy reports whether a value counts as unset.
func isFalsy(v any) bool { return !pgoptions.Truthy(v) || textOf(v) == "0" }

// describeAny shows a JSON value in a message.
func describeAny(v any) string { return fromAny(v).describe() }

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

// localOnlyKeys returns the postgresql settings that are read only from the local file (C-005).
func localOnlyKeys() []string {
	return []string{"connect_address", "proxy_address", "listen", "config_dir", "data_dir", "pgpass", "authentication"}
}

// postgresql reads the postgresql section key by key, so that one invalid value does not affect the others.
func (r *dynamicReader) postgresql(into *PostgresOptions) {
	const section = "postgresql"
	v := r.values[section]
	if v == nil {
		return
	}
	m, ok := v.(map[string]any)
	if !ok {
		r.fatal = append(r.fatal, Problem{Path: section, Value: describeAny(v), Want: "expected a mapping"})
		return
	}
	all := fromAny(m)
	for _, key := range all.keys {
		value, here := all.values[key], join(section, key)
		if slices.Contains(localOnlyKeys(), key) {
			r.warn(here, "ignored: it is read only from the local file")
			continue
		}
		isParameters := strings.HasPrefix(key, "parameters")
		if isParameters && value.kind != mapNode && value.kind != nullNode {
			r.fatal = append(r.fatal, Problem{Path: here, Value: describeAny(m[key]), Want: "expected a mapping"})
			continue
		}
		r.postgresqlKey(key, value, all, into, isParameters)
	}
}

func (r *dynamicReader) postgresqlKey(key string, value, all *node, into *PostgresOptions, keepGoodPart bool) {
	one := newMap("")
	one.set(key, value)
	// The method list is needed to distinguish a method's section from an unknown key.
	for _, name := range []string{"create_replica_methods", "create_replica_method"} {
		if list := all.get(name); list != nil && list.kind == listNode && key != name && value.kind == mapNode {
			one.set(name, list)
		}
	}
	remote := value.kind == mapNode && slices.Contains(r.remoteMethods(), key) && !strings.HasPrefix(key, "create_replica_method")
	if remote {
		one = newMap("")
		one.set(key, value)
		one.set("create_replica_methods", fromAny([]any{key}))
	}
	d := newDecoder()
	d.unknownKey = func(section, key string, _ *node, siblings []string) {
		r.unknown(join(section, key), cmp.Or(unknownKey(section, key, inDynamic, siblings), "unknown key: it has no effect"))
	}
	next := *into
	d.structure("postgresql", one, reflect.ValueOf(&next).Elem())
	if remote {
		next.CreateReplicaMethods = into.CreateReplicaMethods // the list only identified the section
	}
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
				r.refuse(join("postgresql", key), "%s: %s; PostgreSQL would not start with this line", quoteValue(line), err)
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

// options removes the options that are not passed to the program. A clone without an invalid option is better than no
// clone.
func (r *dynamicReader) options(path string, list CommandOptions, program pgoptions.Program) CommandOptions {
	pass, dropped, refused := list.filter(path, program, 0)
	for _, p := range dropped {
		r.warn(p.Path, "option ignored: %s", p.Want)
	}
	for _, p := range refused {
		r.refuse(p.Path, "%s", Problem{Value: p.Value, Want: p.Want}.Error())
	}
	return pass
}

// unknownKeys reports keys that look misspelled. Other unknown keys may belong to newer versions or other programs.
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
