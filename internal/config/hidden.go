package config

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"
)

// HiddenSetting is a cluster setting that has no effect on a member, because one of the member's own takes precedence.
// Its texts contain no values, which may be secret.
type HiddenSetting struct {
	Path   string // of the cluster setting
	By     string // the member's setting, and the file or variable that has it
	Remedy string
	// Access is set for rules of authentication, which a member rarely overrides on purpose.
	Access bool

	value string // the cluster's, so that NewlyHidden detects a change
}

func (h HiddenSetting) String() string {
	return fmt.Sprintf("the cluster setting %s is hidden by %s", h.Path, h.By)
}

// NewlyHidden returns the settings that the dynamic configuration after adds or changes, and that local hides.
func NewlyHidden(local *Config, before, after []byte) []HiddenSetting {
	was, _, _ := ParseDynamic(before) // an invalid configuration has no settings
	next, _, _ := ParseDynamic(after)
	old := Effective(local, was).Hidden
	return slices.DeleteFunc(Effective(local, next).Hidden, func(h HiddenSetting) bool { return slices.Contains(old, h) })
}

// hiddenSearch compares the section postgresql of a member with that of the cluster.
type hiddenSearch struct {
	config         *Config
	local, cluster map[string]any // the options that are set, by key
	found          []HiddenSetting
}

// hiddenSettings returns the cluster settings that local replaces with a different value, sorted by path. A setting
// that only the member has hides nothing.
func hiddenSettings(local *Config, dyn *PostgresOptions, e *EffectivePostgres) []HiddenSetting {
	s := hiddenSearch{config: local, local: givenOptions(&local.PostgreSQL.PostgresOptions), cluster: givenOptions(dyn)}
	for _, key := range sortedKeys(s.cluster) {
		for _, own := range s.competitors(key) {
			if value, set := s.local[own]; set && !reflect.DeepEqual(value, s.cluster[key]) {
				s.add(key, own)
			}
		}
		lines, _ := s.cluster[key].([]string)
		switch roles := local.preemptedRoles(lines); {
		case strings.HasPrefix(key, "pg_hba") && !e.ManageHBA && s.local["parameters.hba_file"] != nil:
			s.add(key, "parameters.hba_file")
		case strings.HasPrefix(key, "pg_ident") && !e.ManageIdent && s.local["parameters.ident_file"] != nil:
			s.add(key, "parameters.ident_file")
		case strings.HasPrefix(key, "pg_hba") && roles != nil:
			s.record(key, "pgha.member_hba for network connections of "+strings.Join(roles, ", "),
				"remove the rules for these roles; pgha's own come first")
		}
	}
	for name, value := range tlsParameters(local.Pgha.TLS) {
		if given, set := dyn.Parameters[name]; set && given != value {
			s.record("parameters."+name, "pgha.tls", wantOwnPostgresTLS)
		}
	}
	slices.SortStableFunc(s.found, func(a, b HiddenSetting) int { return cmp.Compare(a.Path, b.Path) })
	return s.found
}

// givenOptions returns the options that are set, by key. Parameters and the sections of methods are merged one by one,
// so each has its own key.
func givenOptions(o *PostgresOptions) map[string]any {
	given := map[string]any{}
	for field, value := range reflect.ValueOf(o).Elem().Fields() {
		switch key := field.Tag.Get("yaml"); {
		case value.IsZero() || key == "-" || key == "use_slots":
		case strings.HasPrefix(key, "parameters"):
			for name, text := range value.Seq2() {
				if !isControlled(name.String()) { // only the cluster's value counts
					given[key+"."+name.String()] = text.String()
				}
			}
		default:
			given[key] = reflect.Indirect(value).Interface()
		}
	}
	for name, method := range o.Methods {
		given[name] = method
	}
	return given
}

// competitors returns the keys of the local options that take precedence over the cluster's option key.
func (s *hiddenSearch) competitors(key string) []string {
	keys := []string{key}
	if section, _, _ := strings.Cut(key, "."); slices.Contains([]string{"parameters", "pg_hba", "pg_ident"}, section) {
		for _, role := range []string{"_primary", "_replica", "_standby_leader"} {
			// If the cluster has its own option for the role, key does not apply in that role anyway.
			if forRole := section + role + key[len(section):]; s.cluster[forRole] == nil {
				keys = append(keys, forRole)
			}
		}
	}
	return keys
}

// add records that the local option own hides the cluster's option key.
func (s *hiddenSearch) add(key, own string) {
	path := "postgresql." + own
	by, remedy := "the member's own", "remove "+path+" from the member's configuration, and run pghactl reload"
	if own != key {
		by += " " + path
	}
	if origin := s.config.origins[path]; origin != "" {
		by += " (" + origin + ")"
	}
	// The members present their certificates only because of that list.
	if own == "pg_hba" && s.config.requiresMemberCertificates() && !s.config.Pgha.MemberHBA {
		remedy = "in the member's configuration, remove " + path + ", set pgha.member_hba to true, and run pghactl reload"
	}
	s.record(key, by, remedy+"; or change it there")
}

func (s *hiddenSearch) record(key, by, remedy string) {
	s.found = append(s.found, HiddenSetting{
		Path: "postgresql." + key, By: by, Remedy: remedy, value: fmt.Sprint(s.cluster[key]),
		Access: strings.HasPrefix(key, "pg_hba") || strings.HasPrefix(key, "pg_ident"),
	})
}
