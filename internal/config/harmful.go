package config

import (
	"errors"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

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
