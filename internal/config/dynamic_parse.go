package config

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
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
		return nil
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
