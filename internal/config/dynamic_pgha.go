package config

import (
	"slices"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

// pghaSection is the key in /config for pgha's own cluster-wide settings. Patroni ignores unknown keys.
const pghaSection = "pgha"

// The settings of that section.
const (
	keyFailoverTimeout = "failover_timeout"
	keyFailoverMethod  = "failover_method"
)

// pghaKeys returns all keys of that section.
func pghaKeys() []string {
	return []string{
		keyFailoverTimeout, keyFailoverMethod, keyDeclared, keyBackup, keyRestore, keyPostgresVersion,
		keyAutoRestart, keyPrewarm, keyLowDiskSwitchover,
	}
}

// minFailoverTimeout prevents a voter from mistaking a load spike for the loss of the primary: it has to miss several
// heartbeats in a row.
const minFailoverTimeout = 300 * time.Millisecond

// maxFailoverTimeout returns the upper limit. Above half the ttl, a quorum failover would be little faster than waiting
// for the lease.
func maxFailoverTimeout(ttl time.Duration) time.Duration { return ttl/2 - 100*time.Millisecond }

// failover reads pgha.failover_timeout and pgha.failover_method. d.TTL must already be set.
func (r *dynamicReader) failover(d *Dynamic) {
	d.FailoverTimeout, d.FailoverByTimeOnly = defaultFailoverTimeout, false
	v := r.values[pghaSection]
	if v == nil {
		return
	}
	section, ok := v.(map[string]any)
	if !ok {
		r.fatal = append(r.fatal, Problem{Path: pghaSection, Value: describeAny(v), Want: "expected a mapping"})
		return
	}
	d.FailoverTimeout = r.failoverTimeout(section[keyFailoverTimeout], d.TTL)
	d.Maintenance = r.maintenance(section)
	d.FailoverByTimeOnly = r.timeOnly(section[keyFailoverMethod])
	d.Restore = r.restore(section[keyRestore])
	d.PostgresVersion = r.postgresVersion(section[keyPostgresVersion])
	known := pghaKeys()
	for _, key := range sortedKeys(section) {
		if slices.Contains(known, key) {
			continue
		}
		if near := nearest(key, known); near != "" {
			r.unknown(join(pghaSection, key), "unknown key: did you mean "+near+"?")
		}
	}
}

func (r *dynamicReader) failoverTimeout(v any, ttl time.Duration) time.Duration {
	path := join(pghaSection, keyFailoverTimeout)
	if v == nil {
		return defaultFailoverTimeout
	}
	d, err := pgoptions.ParseDuration(textOf(v))
	if _, isBool := v.(bool); err != nil || isBool {
		r.warn(path, "%s: expected a number of seconds, or a time such as 700ms; using %s", describeAny(v), defaultFailoverTimeout)
		return defaultFailoverTimeout
	}
	if d < minFailoverTimeout {
		r.warn(path, "%s: using %s, the minimum", describeAny(v), minFailoverTimeout)
		return minFailoverTimeout
	}
	if limit := maxFailoverTimeout(ttl); d > limit {
		r.warn(path, "%s: using %s, the maximum with a ttl of %d s", describeAny(v), limit, seconds(ttl))
		return limit
	}
	return d
}

func (r *dynamicReader) timeOnly(v any) bool {
	switch word := textOf(v); {
	case v == nil, strings.EqualFold(word, "quorum"):
		return false
	case strings.EqualFold(word, "time"):
		return true
	}
	// The author may rely on there being no failover before the lease expires, so keep the current configuration
	// instead of guessing.
	r.fatal = append(r.fatal, Problem{Path: join(pghaSection, keyFailoverMethod), Value: describeAny(v), Want: "expected quorum or time"})
	return false
}
