package config

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

// pghaSection is the key in /config for pgha's own cluster-wide settings. Patroni ignores unknown keys.
const pghaSection = "pgha"

// ParseDynamic parses the value of the config key. An invalid value results in a warning and the default, and unknown
// keys are ignored (C-006 to C-009). An error means that the whole value must be rejected and the current configuration
// kept (C-008), for example if it is not a JSON object, a timing key is not a number, or the PostgreSQL parameters are
// not a mapping.
func ParseDynamic(text []byte) (Dynamic, Problems, error) {
	r := &dynamicReader{}
	d, err := r.parse(text)
	return d, r.warnings, err
}

func (r *dynamicReader) parse(text []byte) (_ Dynamic, err error) {
	r.values, err = decodeObject(text)
	if err != nil {
		return Dynamic{}, fmt.Errorf("dynamic config: %w", err)
	}
	d := r.settings()
	d.Raw = slices.Clone(text)
	r.checkKeys(pghaSection, r.mapping(pghaSection, r.values[pghaSection]), pghaKeys()...)
	r.checkKeys("", r.values, append(dynamicKeys(), "postgresql", pghaSection)...)
	if err := r.fatal.err(); err != nil {
		return Dynamic{}, fmt.Errorf("dynamic config: %w", err)
	}
	d.StandbyUnclear = d.StandbyCluster == nil && !isFalsy(r.values["standby_cluster"])
	d.WrittenMode, d.WrittenFailsafe = d.SynchronousMode, d.FailsafeMode
	if d.StandbyCluster != nil { // a standby cluster acknowledges no commits
		d.SynchronousMode, d.FailsafeMode = SyncOff, false
	}
	return d, nil
}

// Ineffective returns a problem for each setting in a dynamic configuration that agents would ignore or replace with
// another value. Unlike ParseDynamic, it also reports unknown keys that resemble no known one. It returns nil if agents
// would reject the whole configuration.
func Ineffective(text []byte) Problems {
	r := &dynamicReader{}
	d, err := r.parse(text)
	if err != nil {
		return nil //nolint:nilerr // ParseDynamic reports it
	}
	all := slices.Concat(r.warnings, Effective(&Config{}, d).Warnings, r.foreign)
	return slices.DeleteFunc(all, func(p Problem) bool { return p.Kind == Doubtful })
}

// Refusal returns why after must not replace before, or "" if it may. Problems that already exist in before are
// tolerated, so that other keys can still be changed.
// path is the setting that the reason concerns.
func Refusal(before, after []byte) (path, why string) {
	was, old, unread := ParseDynamic(before)
	is, warnings, _ := ParseDynamic(after)
	addsSection := unread == nil && was.StandbyCluster == nil && is.StandbyCluster != nil
	if addsSection && is.StandbyCluster.Host == "" && is.StandbyCluster.RestoreCommand == "" {
		return "standby_cluster", whyNoHost
	}
	if was.StandbyCluster != nil && is.StandbyUnclear {
		return "standby_cluster", "standby_cluster: " + WhyUnclear
	}
	for _, w := range warnings {
		if w.Kind == Harmful && !slices.Contains(old, w) {
			return w.Path, w.Error()
		}
	}
	return "", ""
}

// ForPatroniPeers returns the timing that Patroni derives from the same JSON, where ttl is at least 20 s and defaults
// to 30 s. While a member runs Patroni, all members must use these values, or leases and failsafe promises would not
// match.
func (d Dynamic) ForPatroniPeers() Dynamic {
	r := &dynamicReader{limits: map[string][2]string{ // C-007
		"ttl": {"30", "20"}, "loop_wait": {"10", "1"}, "retry_timeout": {"10", "3"},
	}}
	r.values, _ = decodeObject(d.Raw) // without a valid document, the defaults apply
	p := r.settings()
	d.TTL = p.TTL
	d.LoopWait = p.LoopWait
	d.RetryTimeout = p.RetryTimeout
	d.FailoverTimeout = p.FailoverTimeout // its limit depends on the ttl
	return d
}

// Editable returns the settings that the web UI may change, by path, with their values in d.
func (d Dynamic) Editable() map[string]string {
	values := map[string]string{}
	for _, s := range bind("", &d).children() {
		if s.has(flagEditable) {
			values[s.path] = s.format()
		}
	}
	return values
}

// settingPaths returns the paths of all cluster settings, including their aliases.
func settingPaths() []string {
	// The first is not needed, because the fencer stops the old primary before a promotion. Declare writes the second.
	paths := []string{"primary_race_backoff", declaredPath}
	for _, s := range bind("", &Dynamic{}).children() {
		paths = append(paths, s.names()...)
	}
	return paths
}

// dynamicKeys returns the top-level keys of /config, except postgresql and pgha, which a member's file has too.
func dynamicKeys() []string {
	return slices.DeleteFunc(settingPaths(), func(path string) bool {
		return path == "postgresql" || strings.HasPrefix(path, pghaSection+".")
	})
}

// pghaKeys returns the keys of the section pgha in /config.
func pghaKeys() (keys []string) {
	for _, path := range settingPaths() {
		if key, ok := strings.CutPrefix(path, pghaSection+"."); ok {
			keys = append(keys, key)
		}
	}
	return keys
}

// dynamicReader extracts values from a JSON object.
type dynamicReader struct {
	values map[string]any
	// limits replaces the default and the minimum of settings, by path.
	limits map[string][2]string

	warnings Problems
	fatal    Problems
	// foreign lists unknown keys that resemble no known one. They may belong to newer versions or other programs.
	foreign Problems
	// unclear matches slots with an invalid definition, so that a mistake does not drop them.
	unclear []SlotPattern
}

func (r *dynamicReader) note(kind Kind, path, want string) {
	r.warnings = append(r.warnings, Problem{Kind: kind, Path: path, Want: want})
}

// replace records an invalid value, and what is done instead.
func (r *dynamicReader) replace(path string, v any, want, instead string) {
	r.warnings = append(r.warnings, Problem{Path: path, Value: describeAny(v), Want: want, Instead: instead})
}

// reject records a value that makes the whole configuration invalid.
func (r *dynamicReader) reject(path string, v any, want string) {
	r.fatal = append(r.fatal, Problem{Path: path, Value: describeAny(v), Want: want})
}

// mapping returns v as a mapping, or nil if it is not set. It rejects any other value.
func (r *dynamicReader) mapping(path string, v any) map[string]any {
	m, ok := v.(map[string]any)
	if v != nil && !ok {
		r.reject(path, v, "expected a mapping")
	}
	return m
}

// settings parses every setting.
func (r *dynamicReader) settings() (d Dynamic) {
	for _, s := range bind("", &d).children() {
		path := r.present(s.names())
		v := r.lookup(path)
		switch field := s.field.Addr().Interface().(type) {
		case *[]Slot:
			*field = r.slots(path, v)
		case *[]SlotPattern:
			*field = r.ignoreSlots(path, v)
		case *Restore:
			*field = r.restore(path, v)
		case **StandbyCluster:
			*field = r.standbyCluster(path, v)
		case *PostgresOptions:
			*field = r.postgresql(path, v)
		case *Backup:
			*field = r.backupSection(path, v)
		default:
			r.scalar(s, path, v)
		}
	}
	r.fitTiming(&d)
	r.deriveStrict(&d)
	r.checkArchiving(&d)
	return d
}

// scalar sets a single value. Without a valid one, it sets the default or the nearest valid number.
func (r *dynamicReader) scalar(s setting, path string, v any) {
	if limits, ok := r.limits[s.path]; ok {
		s.fallback, s.least = limits[0], limits[1]
	}
	if s.fallback != "" {
		s.set(s.fallback)
	}
	text := textOf(v)
	if v == nil || s.valid(text) && s.set(text) {
		return
	}
	if !s.round(text) && s.has(flagStrict) {
		r.reject(path, v, s.want())
		return
	}
	r.replace(path, v, s.want(), "using "+cmp.Or(s.format(), "none"))
}

// fitTiming enforces loop_wait + 2*retry_timeout <= ttl in whole seconds, so that one loop or one failed request cannot
// consume the lease. It reduces loop_wait first and then retry_timeout (C-007). It also keeps failover_timeout below
// half of the ttl, above which a quorum failover would be little faster than waiting for the lease.
func (r *dynamicReader) fitTiming(d *Dynamic) {
	if sum := d.LoopWait + 2*d.RetryTimeout; sum > d.TTL {
		want := fmt.Sprintf("expected at least loop_wait + 2 * retry_timeout = %d + 2 * %d: raise ttl to %d, or lower those",
			seconds(d.LoopWait), seconds(d.RetryTimeout), seconds(sum))
		d.LoopWait = max(d.TTL-2*d.RetryTimeout, time.Second)
		d.RetryTimeout = min(d.RetryTimeout, ((d.TTL - d.LoopWait) / 2).Truncate(time.Second))
		r.warnings = append(r.warnings, Problem{
			Kind: Adjusted, Path: "ttl", Value: describeAny(seconds(d.TTL)), Want: want,
			Instead: fmt.Sprintf("using loop_wait %d and retry_timeout %d", seconds(d.LoopWait), seconds(d.RetryTimeout)),
		})
	}
	const path = "pgha.failover_timeout"
	most := d.TTL/2 - 100*time.Millisecond
	if v := r.lookup(path); v != nil && d.FailoverTimeout > most {
		r.warnings = append(r.warnings, Problem{
			Kind: Adjusted, Path: path, Value: describeAny(v), Instead: "using " + most.String(),
			Want: fmt.Sprintf("expected at most %s, the maximum with a ttl of %d s", most, seconds(d.TTL)),
		})
	}
	d.FailoverTimeout = min(d.FailoverTimeout, most)
}

// lookup returns the value at a dotted path, or nil.
func (r *dynamicReader) lookup(path string) any {
	var v any = r.values
	for key := range strings.SplitSeq(path, ".") {
		section, _ := v.(map[string]any)
		v = section[key]
	}
	return v
}

// present returns the first of a setting's names that is set. An empty mapping counts as unset.
func (r *dynamicReader) present(names []string) string {
	for _, name := range names {
		v := r.lookup(name)
		if m, ok := v.(map[string]any); v != nil && (!ok || len(m) > 0) {
			return name
		}
	}
	return names[0]
}

// checkKeys records the unknown keys of a section.
func (r *dynamicReader) checkKeys(path string, section map[string]any, known ...string) {
	for _, key := range sortedKeys(section) {
		if slices.Contains(known, key) {
			continue
		}
		hint := similarKey(key, known)
		if path == "" {
			hint = unknownKey(path, key, inDynamic, known)
		}
		if hint != "" {
			r.note(UnknownKey, join(path, key), hint)
		} else {
			r.foreign.add(Problem{Kind: UnknownKey, Path: join(path, key), Want: whyUnknown})
		}
	}
}

const whyUnknown = "unknown key: it has no effect"

// isFalsy reports whether a value counts as unset.
func isFalsy(v any) bool { return !pgoptions.Truthy(v) || textOf(v) == "0" }

// describeAny shows a JSON value in a message.
func describeAny(v any) string { return fromAny(v).describe() }

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

// localOnlyKeys holds the postgresql settings that are read only from the local file (C-005).
var localOnlyKeys = []string{"connect_address", "proxy_address", "listen", "config_dir", "data_dir", "pgpass", "authentication"}

// postgresql reads the postgresql section key by key, so that one invalid value does not affect the others.
func (r *dynamicReader) postgresql(section string, v any) (options PostgresOptions) {
	m := r.mapping(section, v)
	all := fromAny(m)
	for _, key := range all.keys {
		value, here := all.values[key], join(section, key)
		if slices.Contains(localOnlyKeys, key) {
			r.note(Ignored, here, "it is read only from the local file")
			continue
		}
		isParameters := strings.HasPrefix(key, "parameters")
		if isParameters && value.kind != mapNode && value.kind != nullNode {
			r.reject(here, m[key], "expected a mapping")
			continue
		}
		r.postgresqlKey(key, value, all, &options, isParameters)
	}
	return options
}

func (r *dynamicReader) postgresqlKey(key string, value, all *node, into *PostgresOptions, keepGoodPart bool) {
	one := newMap("")
	one.set(key, value)
	// The method list is needed to distinguish a method's section from an unknown key.
	for _, name := range []string{"create_replica_methods", "create_replica_method"} {
		list := all.get(name)
		if isList := list != nil && list.kind == listNode; isList && value.kind == mapNode {
			one.set(name, list)
		}
	}
	remote := value.kind == mapNode && slices.Contains(r.remoteMethods(), key) &&
		!strings.HasPrefix(key, "create_replica_method")
	if remote {
		one = newMap("")
		one.set(key, value)
		one.set("create_replica_methods", fromAny([]any{key}))
	}
	d := newDecoder()
	d.unknownKey = func(section, key string, _ *node, siblings []string) {
		r.note(UnknownKey, join(section, key), cmp.Or(unknownKey(section, key, inDynamic, siblings), whyUnknown))
	}
	next := *into
	d.structure(bind("postgresql", &next), one)
	if remote {
		next.CreateReplicaMethods = into.CreateReplicaMethods // the list only identified the section
	}
	for _, p := range d.problems {
		p.Instead = "ignored"
		r.warnings = append(r.warnings, p)
	}
	if len(d.problems) > 0 && !keepGoodPart {
		return
	}
	*into = next
	switch key {
	case "parameters", "parameters_primary", "parameters_replica", "parameters_standby_leader":
		for _, p := range []map[string]string{
			into.Parameters, into.ParametersPrimary, into.ParametersReplica, into.ParametersStandbyLeader,
		} {
			dropHarmful(key, p, func(path, message string) { r.note(Harmful, path, message) })
		}
		for _, name := range sortedKeys(into.Parameters) {
			if want := misplacedParameter(name); want != "" && key == "parameters" {
				r.note(UnknownKey, join("postgresql.parameters", name), want)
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
		r.note(Ignored, p.Path, p.Want)
	}
	for _, p := range refused {
		p.Kind = Harmful
		r.warnings = append(r.warnings, p)
	}
	return pass
}

// Slot is a permanent replication slot (C-161). Database and Plugin are set only for a logical slot.
type Slot struct {
	Name, Database, Plugin string
	// ClusterType restricts the slot to a primary or standby cluster. Empty means both.
	ClusterType string
}

// SlotPattern matches slots that pgha does not manage (C-158). An empty field matches every slot.
type SlotPattern struct{ Name, Type, Database, Plugin string }

// slots reads the permanent slots.
func (r *dynamicReader) slots(key string, v any) (list []Slot) {
	m, ok := v.(map[string]any)
	if v != nil && !ok {
		r.replace(key, v, "expected a mapping of slot names", "no slot is changed")
		r.unclear = append(r.unclear, SlotPattern{})
	}
	for _, name := range sortedKeys(m) {
		definition, _ := m[name].(map[string]any)
		r.checkKeys(join(key, name), definition, "type", "database", "plugin", "cluster_type")
		if slot, wrong := permanentSlot(name, m[name]); wrong != "" {
			r.warnings = append(r.warnings, Problem{Path: join(key, name), Want: wrong, Instead: "the slot is not changed"})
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

// ignoreSlots reads the patterns of slots that pgha does not manage, and adds the slots with an invalid definition.
func (r *dynamicReader) ignoreSlots(key string, v any) (list []SlotPattern) {
	entries, ok := v.([]any)
	if !isFalsy(v) && !ok {
		r.replace(key, v, "expected a list of mappings", "ignored")
	}
	for _, e := range entries {
		m, ok := e.(map[string]any)
		if !ok {
			r.replace(key, e, "expected a mapping with name, type, database or plugin", "ignored")
			continue
		}
		r.checkKeys(key, m, "name", "type", "database", "plugin")
		list = append(list, SlotPattern{
			textOf(m["name"]), textOf(m["type"]), textOf(m["database"]), textOf(m["plugin"]),
		})
	}
	return append(list, r.unclear...)
}

// StandbyCluster describes the remote cluster that a standby cluster follows (C-162 to C-169).
type StandbyCluster struct {
	Host                  string // comma-separated hosts, or empty for an archive only
	Port                  int
	PrimarySlotName       string
	RecoveryMinApplyDelay string
	RestoreCommand        string
	ArchiveCleanupCommand string
	CreateReplicaMethods  []string
	// ExternalCA is true if the remote cluster neither has nor accepts certificates from the members' CA.
	ExternalCA bool
	// DiscardTimeline is the timeline of a primary that may discard WAL that the remote cluster lacks, or zero. Because
	// it names a timeline, an outdated copy of the configuration cannot cause a loss.
	DiscardTimeline int
}

// whyNoHost is the refusal of a new section that has only a port.
const whyNoHost = "standby_cluster: the remote cluster is not specified: set host or restore_command"

// WhyUnclear is the refusal of a section that names no source.
const WhyUnclear = "it names no host, port or restore_command; to promote this cluster remove the section: pghactl promote-cluster"

// standbyCluster reads the section. It returns nil without host, port and restore_command (C-162).
func (r *dynamicReader) standbyCluster(key string, v any) *StandbyCluster {
	if isFalsy(v) {
		return nil
	}
	m, ok := v.(map[string]any)
	if !ok {
		// Ignoring it would turn a standby cluster into one that accepts writes.
		r.reject(key, v, "expected a mapping with host, port or restore_command")
		return nil
	}
	r.checkKeys(key, m, "host", "port", "primary_slot_name", "restore_command", "archive_cleanup_command",
		"recovery_min_apply_delay", "create_replica_methods", "gives_up_timeline", "external_ca")
	if isFalsy(m["host"]) && isFalsy(m["port"]) && isFalsy(m["restore_command"]) {
		return nil
	}
	s := &StandbyCluster{
		Host:                  textOf(m["host"]),
		Port:                  5432,
		PrimarySlotName:       textOf(m["primary_slot_name"]),
		RecoveryMinApplyDelay: textOf(m["recovery_min_apply_delay"]),
		RestoreCommand:        textOf(m["restore_command"]),
		ArchiveCleanupCommand: textOf(m["archive_cleanup_command"]),
		ExternalCA:            m["external_ca"] == true,
	}
	if hosts := textsOf(m["host"]); hosts != nil {
		s.Host = strings.Join(hosts, ",")
	}
	if _, ok := m["external_ca"].(bool); !ok && m["external_ca"] != nil {
		r.replace(key+".external_ca", m["external_ca"], "expected true or false", "using false")
	}
	s.CreateReplicaMethods = r.remoteMethods()
	s.DiscardTimeline, _ = strconv.Atoi(textOf(m["gives_up_timeline"])) // an invalid number allows no loss
	if port := m["port"]; !isFalsy(port) {
		n, err := strconv.Atoi(textOf(port))
		if err != nil || n < 1 || n > 65535 {
			r.replace(key+".port", port, "expected a port", "using 5432")
		} else {
			s.Port = n
		}
	}
	return s
}

// remoteMethods returns standby_cluster.create_replica_methods, which is a list or a comma-separated string.
func (r *dynamicReader) remoteMethods() []string {
	section, _ := r.values["standby_cluster"].(map[string]any)
	methods := section["create_replica_methods"]
	if list := textsOf(methods); list != nil || isFalsy(methods) {
		return list
	}
	return strings.FieldsFunc(textOf(methods), func(r rune) bool { return r == ',' || r == ' ' })
}

// textsOf returns the items of a list as strings, or nil if v is not a list.
func textsOf(v any) (texts []string) {
	list, _ := v.([]any)
	for _, item := range list {
		texts = append(texts, textOf(item))
	}
	return texts
}
