package config

import (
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
func ParseDynamic(text []byte) (Dynamic, []Warning, error) {
	m, err := decodeObject(text)
	if err != nil {
		return Dynamic{}, nil, fmt.Errorf("dynamic config: %w", err)
	}
	r := &dynamicReader{values: m}
	d := r.settings()
	d.Raw = slices.Clone(text)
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
		if w.Refuse && !slices.Contains(old, w) {
			return w.Path, w.String()
		}
	}
	return "", ""
}

// ForPatroniPeers returns the timing that Patroni derives from the same JSON, where ttl is at least 20 s and defaults
// to 30 s. While a member runs Patroni, all members must use these values, or leases and failsafe promises would not
// match.
func (d Dynamic) ForPatroniPeers() Dynamic {
	m, err := decodeObject(d.Raw)
	if err != nil {
		m = nil
	}
	r := &dynamicReader{values: m, patroniLimits: true}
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
	for _, s := range clusterSettings(&d) {
		if s.editable {
			values[s.key] = s.value.format()
		}
	}
	return values
}

// names returns the paths under which the setting may be given, in order of precedence.
func (s setting) names() []string {
	if s.aliasesFirst {
		return slices.Concat(s.aliases, []string{s.key})
	}
	return slices.Concat([]string{s.key}, s.aliases)
}

// settingPaths returns the paths of all cluster settings, including their aliases.
func settingPaths() (paths []string) {
	for _, s := range clusterSettings(&Dynamic{}) {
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
	// patroniLimits selects Patroni's defaults and minimums of the timing settings.
	patroniLimits bool

	warnings []Warning
	fatal    Problems
	// unclear matches slots with an invalid definition, so that a mistake does not drop them.
	unclear []SlotPattern
}

func (r *dynamicReader) warn(path, format string, args ...any) {
	r.warnings = append(r.warnings, Warning{Path: path, Message: fmt.Sprintf(format, args...)})
}

// replace records a warning for an invalid value, and what is done instead.
func (r *dynamicReader) replace(path, instead, format string, args ...any) {
	r.warnings = append(r.warnings, replaced(path, fmt.Sprintf(format, args...), instead))
}

// refuse records a warning for a value that must not be written. An agent that finds it ignores it.
func (r *dynamicReader) refuse(path, format string, args ...any) {
	r.warn(path, format, args...)
	r.warnings[len(r.warnings)-1].Refuse = true
}

func (r *dynamicReader) unknown(path, want string) {
	r.warnings = append(r.warnings, Warning{Path: path, Message: want, Unknown: true})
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

// settings parses every row of the table.
func (r *dynamicReader) settings() (d Dynamic) {
	for _, s := range clusterSettings(&d) {
		if s.value != nil {
			path := r.present(s.names())
			s.value.parse(r, path, r.lookup(path))
		}
		if s.check != nil {
			s.check(r, &d)
		}
	}
	return d
}

// checkTiming lowers loop_wait and retry_timeout if they do not fit into ttl.
func (r *dynamicReader) checkTiming(d *Dynamic) {
	ttl, loop, retry := fitTiming(d.TTL, d.LoopWait, d.RetryTimeout)
	if loop != d.LoopWait || retry != d.RetryTimeout {
		r.warn("loop_wait",
			"loop_wait + 2*retry_timeout must not exceed ttl (%d s): using loop_wait %d and retry_timeout %d",
			seconds(ttl), seconds(loop), seconds(retry))
	}
	d.LoopWait, d.RetryTimeout = loop, retry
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

// unknownKeys reports keys that look misspelled. Other unknown keys may belong to newer versions or other programs.
func (r *dynamicReader) unknownKeys() {
	known := pghaKeys()
	for _, key := range sortedKeys(r.mapping(pghaSection, r.values[pghaSection])) {
		if slices.Contains(known, key) {
			continue
		}
		if near := nearest(key, known); near != "" {
			r.unknown(join(pghaSection, key), "unknown key: did you mean "+near+"?")
		}
	}
	known = append(dynamicKeys(), "postgresql", pghaSection)
	for _, key := range sortedKeys(r.values) {
		if slices.Contains(known, key) {
			continue
		}
		if want := unknownKey("", key, inDynamic, known); want != "" {
			r.unknown(key, want)
		}
	}
}

// fitTiming enforces loop_wait + 2*retry_timeout <= ttl, in whole seconds. It reduces loop_wait first and then
// retry_timeout (C-007).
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

// isFalsy reports whether a value counts as unset.
func isFalsy(v any) bool { return !pgoptions.Truthy(v) || textOf(v) == "0" }

// describeAny shows a JSON value in a message.
func describeAny(v any) string { return fromAny(v).describe() }

func sortedKeys[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }
