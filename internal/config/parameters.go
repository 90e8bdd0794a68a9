package config

import (
	"cmp"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

// derivedGUCs returns the parameters that are derived from other settings and cannot be set (C-170 to C-172).
func derivedGUCs() []string { return []string{"listen_addresses", "port", "cluster_name"} }

// forbiddenGUCs returns the parameters that would point the server away from the files that pgha manages.
func forbiddenGUCs() []string { return []string{"data_directory", "config_file"} }

// isControlled reports whether a parameter comes only from /config or is derived from other settings.
func isControlled(name string) bool {
	return name == "wal_keep_segments" || slices.Contains(derivedGUCs(), name) ||
		slices.ContainsFunc(pgoptions.SharedSettings(), func(s pgoptions.Shared) bool { return s.Name == name })
}

// keptSegments converts wal_keep_segments, which PostgreSQL 13 replaced, to a value of wal_keep_size. It returns "" for
// an invalid value.
func keptSegments(given string) string {
	const segmentMB = 16
	n, err := strconv.ParseInt(given, 10, 32)
	if err != nil || n < 1 {
		return ""
	}
	return strconv.FormatInt(n*segmentMB, 10) + "MB"
}

// recoveryGUCs holds the settings that may appear in parameters as well as in recovery_conf (C-089).
var recoveryGUCs = []string{
	"restore_command", "archive_cleanup_command", "recovery_end_command", "recovery_min_apply_delay",
	"promote_trigger_file", "trigger_file",
}

// ownedRecovery reports whether only the agent may set a recovery parameter.
func ownedRecovery(name string) bool {
	selectsUpstream := name == "primary_conninfo" || name == "primary_slot_name"
	return selectsUpstream || name == "standby_mode" || strings.HasPrefix(name, "recovery_target")
}

// harmful describes valid values of a PostgreSQL parameter that would break every member. An integration test searches
// for more.
type harmful struct {
	name string
	bad  func(value string) bool
	why  string
}

func harmfulGUCs() []harmful {
	on := func(v string) bool { b, err := pgoptions.ParseBool(v); return err == nil && b }
	longer := func(limit, unit time.Duration) func(string) bool {
		return func(v string) bool {
			if n, err := parseInt(v); err == nil {
				return n > int64(limit/unit)
			}
			d, err := pgoptions.ParseDuration(v)
			return d > limit || errors.Is(err, pgoptions.ErrTooLong) // too large to parse
		}
	}
	tiny := func(v string) bool { // for a time in milliseconds, where 0 disables the timeout
		d, err := pgoptions.ParseDuration(v)
		if n, ierr := parseInt(v); ierr == nil {
			d = time.Duration(n) * time.Millisecond
		}
		return err == nil && d > 0 && d < time.Second
	}
	const whyTiny = "replication would time out before any WAL arrives: expected at least 1s, or 0"
	always := func(string) bool { return true }
	const whyInclude = "this is a directive, and PostgreSQL could neither start nor reload on a member where the file is " +
		"missing or invalid: set postgresql.custom_conf in each member's file instead"
	return []harmful{
		{"include", always, whyInclude},
		{"include_dir", always, whyInclude},
		{"include_if_exists", always, whyInclude},
		{"db_user_namespace", on, "it prevents all roles, including pgha's, from logging in with their own name"},
		{"pre_auth_delay", longer(0, time.Second), "it delays every login, so pgha's connections would time out"},
		{"post_auth_delay", longer(0, time.Second), "it delays every session, and the crash recovery of pg_rewind"},
		{
			"wal_retrieve_retry_interval",
			longer(time.Minute, time.Millisecond),
			"a standby would wait that long before reconnecting: expected at most 1min",
		},
		{"wal_receiver_timeout", tiny, whyTiny},
		{"wal_sender_timeout", tiny, whyTiny},
		{
			"transaction_timeout", tiny,
			"a login is a transaction, and would time out on a busy host: expected at least " +
				"1s, or 0; set shorter timeouts per role",
		},
	}
}

// whyHarmful returns why a value must not be applied, or "" if it may.
func whyHarmful(name, value string) string {
	for _, h := range harmfulGUCs() {
		if strings.EqualFold(h.name, name) && h.bad(value) {
			return h.why
		}
	}
	return ""
}

// dropHarmful removes harmful values from a section and calls warn for each.
func dropHarmful(section string, parameters map[string]string, warn func(path, message string)) {
	for _, name := range sortedKeys(parameters) {
		if why := whyHarmful(name, parameters[name]); why != "" {
			warn("postgresql."+section+"."+name, quoteValue(parameters[name])+": "+why)
			delete(parameters, name)
		}
	}
}

// Parameter is a PostgreSQL parameter in the dynamic configuration.
type Parameter struct {
	Path        string // such as postgresql.parameters.work_mem
	Name, Value string
}

// Known reports whether a supported version of PostgreSQL, or possibly an extension, has the parameter.
func (p Parameter) Known() bool { return isGUC(p.Name) }

// ChangedParameters returns the parameters that after adds or changes, sorted by path. It omits those that pgha itself
// validates or translates.
func ChangedParameters(before, after []byte) []Parameter {
	old, now := parametersOf(before), parametersOf(after)
	maps.DeleteFunc(now, func(path string, p Parameter) bool { return old[path] == p || isControlled(p.Name) })
	return slices.SortedFunc(maps.Values(now), func(a, b Parameter) int { return cmp.Compare(a.Path, b.Path) })
}

func parametersOf(text []byte) map[string]Parameter {
	d, _, _ := ParseDynamic(text) // an invalid configuration has no parameters
	p, all := d.PostgreSQL, map[string]Parameter{}
	for section, values := range map[string]map[string]string{
		"parameters": p.Parameters, "parameters_primary": p.ParametersPrimary,
		"parameters_replica":        p.ParametersReplica,
		"parameters_standby_leader": p.ParametersStandbyLeader, "recovery_conf": p.RecoveryConf,
	} {
		for name, value := range values {
			if path := "postgresql." + section + "." + name; !ownedRecovery(name) {
				all[path] = Parameter{Path: path, Name: name, Value: value}
			}
		}
	}
	return all
}

// ChangesHBA reports whether after may put other lines into pg_hba.conf than before.
func ChangesHBA(before, after []byte) bool {
	lists := func(text []byte) [][]string {
		d, _, _ := ParseDynamic(text) // an invalid configuration has none
		p := d.PostgreSQL
		return [][]string{p.PgHBA, p.PgHBAPrimary, p.PgHBAReplica, p.PgHBAStandbyLeader}
	}
	return !slices.EqualFunc(lists(before), lists(after), slices.Equal)
}
