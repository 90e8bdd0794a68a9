package config

import (
	"cmp"
	"fmt"
	"maps"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

// ServerRole selects the role-specific settings of C-080, C-082 and C-084.
type ServerRole uint8

// Roles. A server being promoted counts as primary, one being demoted as replica.
const (
	RoleReplica ServerRole = iota
	RolePrimary
	RoleStandbyLeader
)

// EffectivePostgres holds the settings of the local server: the local file merged with /config.
type EffectivePostgres struct {
	// Parameters holds the postgresql.conf settings for all roles, including the controlled ones. For adds the
	// role-specific settings.
	Parameters map[string]string
	// PgHBA and PgIdent are the complete contents of the files. Nil leaves a file unchanged.
	PgHBA   []string
	PgIdent []string
	// ManageHBA and ManageIdent are set if the server reads these files from their default location in the
	// configuration directory. pgha writes them nowhere else (C-081).
	ManageHBA   bool
	ManageIdent bool

	Callbacks Callbacks
	// ReplicaMethods is never empty. RemoteMethods is used to clone the remote cluster of a standby cluster.
	ReplicaMethods, RemoteMethods []ReplicaMethod
	BaseBackup                    CommandOptions
	RecoveryConf                  map[string]string
	CustomConf                    string
	PgCtlTimeout                  time.Duration
	UsePgRewind                   bool
	Rewind                        CommandOptions

	RemoveDataDirectoryOnRewindFailure     bool
	RemoveDataDirectoryOnDivergedTimelines bool

	PrePromote string
	BeforeStop string
	KrbSrvName string
	UseSlots   bool

	// Warnings lists given settings that have no effect.
	Warnings Problems
	// Hidden lists the cluster settings that the local file overrides.
	Hidden []HiddenSetting

	byRole map[ServerRole]ServerFiles
}

// ServerFiles holds the configuration for one role.
type ServerFiles struct {
	Parameters map[string]string
	PgHBA      []string
	PgIdent    []string
}

// For returns the configuration for a role.
func (e EffectivePostgres) For(role ServerRole) ServerFiles {
	own := e.byRole[role]
	parameters := maps.Clone(e.Parameters)
	maps.Copy(parameters, own.Parameters)
	return ServerFiles{parameters, firstList(own.PgHBA, e.PgHBA), firstList(own.PgIdent, e.PgIdent)}
}

// Effective merges the local file with /config (C-003 to C-005, C-170 to C-188). The file takes precedence; parameters
// are merged one by one, and lists are replaced as a whole. Settings that must be equal on all members come only from
// /config.
func Effective(local *Config, dyn Dynamic) EffectivePostgres {
	m := &merger{local: &local.PostgreSQL, dyn: &dyn.PostgreSQL}
	l, g := m.local, m.dyn
	e := EffectivePostgres{
		PgHBA:        firstList(l.PgHBA, g.PgHBA),
		PgIdent:      firstList(l.PgIdent, g.PgIdent),
		Callbacks:    cmp.Or(l.Callbacks, g.Callbacks),
		BaseBackup:   firstList(l.BaseBackup, g.BaseBackup),
		CustomConf:   cmp.Or(l.CustomConf, g.CustomConf),
		PgCtlTimeout: firstOf(60*time.Second, l.PgCtlTimeout, g.PgCtlTimeout),
		UsePgRewind:  firstOf(true, l.UsePgRewind, g.UsePgRewind),
		Rewind:       firstList(l.Rewind, g.Rewind),

		RemoveDataDirectoryOnRewindFailure: firstOf(false, l.RemoveDataDirectoryOnRewindFailure,
			g.RemoveDataDirectoryOnRewindFailure),
		RemoveDataDirectoryOnDivergedTimelines: firstOf(
			false,
			l.RemoveDataDirectoryOnDivergedTimelines,
			g.RemoveDataDirectoryOnDivergedTimelines,
		),

		PrePromote: cmp.Or(l.PrePromote, g.PrePromote),
		BeforeStop: cmp.Or(l.BeforeStop, g.BeforeStop),
		KrbSrvName: cmp.Or(l.KrbSrvName, g.KrbSrvName),
		UseSlots:   firstOf(true, g.UseSlots),

		byRole: map[ServerRole]ServerFiles{
			RolePrimary: {
				m.roleParameters("parameters_primary", l.ParametersPrimary, g.ParametersPrimary),
				firstList(l.PgHBAPrimary, g.PgHBAPrimary), firstList(l.PgIdentPrimary, g.PgIdentPrimary),
			},
			RoleReplica: {
				m.roleParameters("parameters_replica", l.ParametersReplica, g.ParametersReplica),
				firstList(l.PgHBAReplica, g.PgHBAReplica), firstList(l.PgIdentReplica, g.PgIdentReplica),
			},
			RoleStandbyLeader: {
				m.roleParameters("parameters_standby_leader", l.ParametersStandbyLeader, g.ParametersStandbyLeader),
				firstList(l.PgHBAStandbyLeader, g.PgHBAStandbyLeader),
				firstList(l.PgIdentStandbyLeader, g.PgIdentStandbyLeader),
			},
		},
	}
	e.Parameters = m.parameters()
	m.shared(&e)
	m.derived(&e, local)
	m.tls(&e, local)
	m.recovery(&e, dyn.StandbyCluster)
	m.backup(&e, local, dyn.Backup)
	e.ReplicaMethods = m.replicaMethods(firstList(m.local.CreateReplicaMethods, m.dyn.CreateReplicaMethods))
	if s := dyn.StandbyCluster; s != nil {
		e.RemoteMethods = m.replicaMethods(s.CreateReplicaMethods)
		if len(s.CreateReplicaMethods) == 0 && s.Host == "" {
			e.RemoteMethods = e.ReplicaMethods
		}
	}
	m.repositoryMethods(&e, local, dyn)
	e.prependMemberHBA(local)
	e.Warnings, e.Hidden = m.warnings, hiddenSettings(local, m.dyn, &e)
	return e
}

// merger merges the two sources and collects warnings.
type merger struct {
	local    *PostgreSQL
	dyn      *PostgresOptions
	warnings Problems
}

func (m *merger) warn(path, message string) {
	m.warnings = append(m.warnings, Problem{Kind: Adjusted, Path: path, Want: message})
}

func (m *merger) ignore(path, why string) {
	m.warnings = append(m.warnings, Problem{Kind: Ignored, Path: path, Want: why})
}

// parameters merges the parameters that may differ between members.
func (m *merger) parameters() map[string]string {
	out := map[string]string{}
	for name, value := range m.dyn.Parameters {
		if !isControlled(name) && !slices.Contains(forbiddenGUCs(), name) {
			out[name] = value
		}
	}
	for _, name := range sortedKeys(m.local.Parameters) {
		path := "postgresql.parameters." + name
		switch {
		case slices.Contains(derivedGUCs(), name):
			m.ignore(path, "it is derived from postgresql.listen and scope")
		case isControlled(name):
			m.ignore(path, whyDynamic)
		case slices.Contains(forbiddenGUCs(), name):
			m.ignore(path, "it is derived from postgresql.data_dir")
		default:
			out[name] = m.local.Parameters[name]
		}
	}
	for _, name := range sortedKeys(m.dyn.Parameters) {
		if slices.Contains(derivedGUCs(), name) || slices.Contains(forbiddenGUCs(), name) {
			m.warn("postgresql.parameters."+name, "ignored in /config: it is derived from each member's local settings")
		}
	}
	dropHarmful("parameters", out, m.warn)
	for _, name := range []string{"fsync", "full_page_writes"} {
		if on, err := pgoptions.ParseBool(out[name]); err == nil && !on {
			m.warnings = append(m.warnings, Problem{
				Kind: Doubtful, Path: "postgresql.parameters." + name, Want: "off: a crash can lose or corrupt committed data",
			})
		}
	}
	return out
}

// roleParameters merges settings for one role; the shared ones are refused there (C-080).
func (m *merger) roleParameters(section string, local, dyn map[string]string) map[string]string {
	out := maps.Clone(dyn)
	if out == nil {
		out = map[string]string{}
	}
	maps.Copy(out, local)
	dropHarmful(section, out, m.warn)
	for _, name := range sortedKeys(out) {
		if isControlled(name) || slices.Contains(forbiddenGUCs(), name) {
			m.ignore("postgresql."+section+"."+name, "it must not depend on the role")
			delete(out, name)
		}
	}
	return out
}

// shared adds the parameters that must be equal on all members, from /config and with their defaults and minimums. An
// invalid value is replaced by the default (C-009).
func (m *merger) shared(e *EffectivePostgres) {
	for _, c := range pgoptions.SharedSettings() {
		text, given := m.dyn.Parameters[c.Name]
		if !given && c.Name == "wal_keep_size" {
			text = keptSegments(m.dyn.Parameters["wal_keep_segments"])
			given = text != ""
		}
		value, err := c.Value(text) // the default if text is missing or invalid
		// Package postgres chooses this default for the version of the data.
		byVersion, using := c.Name == pgoptions.MaxLocks, c.Default
		if byVersion {
			using = "the default"
		}
		if given && err != nil {
			m.warnings = append(m.warnings, Problem{
				Kind: Adjusted, Path: "postgresql.parameters." + c.Name, Value: quoteValue(text), Want: err.Error(),
				Instead: "using " + using,
			})
		}
		e.Parameters[c.Name] = value
		if byVersion && err != nil {
			delete(e.Parameters, c.Name)
		}
	}
}

// derived adds the parameters that are derived from other settings.
func (m *merger) derived(e *EffectivePostgres, local *Config) {
	hosts, port := local.PostgreSQL.ListenAddresses()
	for i, host := range hosts {
		if host == "" {
			hosts[i] = "*"
		}
	}
	e.Parameters["listen_addresses"] = strings.Join(hosts, ",")
	e.Parameters["port"] = strconv.Itoa(port)
	e.Parameters["cluster_name"] = local.Scope
	dir := local.PostgreSQL.ConfigDir
	e.Parameters["hba_file"], e.ManageHBA = configFile(e.Parameters["hba_file"], dir, "pg_hba.conf")
	e.Parameters["ident_file"], e.ManageIdent = configFile(e.Parameters["ident_file"], dir, "pg_ident.conf")
}

// configFile resolves the path of a server file and reports whether pgha manages it.
func configFile(given, dir, name string) (path string, managed bool) {
	usual := filepath.Join(dir, name)
	if given == "" {
		return usual, true
	}
	if !filepath.IsAbs(given) {
		given = filepath.Join(dir, given)
	}
	return filepath.Clean(given), filepath.Clean(given) == usual
}

// recovery collects the recovery settings. Those among the parameters replace the recovery_conf section. The settings
// of a standby cluster override both, on all its members (C-089, C-167, C-168).
func (m *merger) recovery(e *EffectivePostgres, standby *StandbyCluster) {
	section := m.local.RecoveryConf
	if section == nil {
		section = m.dyn.RecoveryConf
	}
	e.RecoveryConf = map[string]string{}
	for name, value := range section {
		if !ownedRecovery(name) {
			e.RecoveryConf[name] = value
		}
	}
	fromParameters := map[string]string{}
	for _, name := range sortedKeys(e.Parameters) {
		switch {
		case ownedRecovery(name):
			m.ignore("postgresql.parameters."+name, "the agent sets it")
			delete(e.Parameters, name)
		case slices.Contains(recoveryGUCs, name):
			fromParameters[name] = e.Parameters[name]
			delete(e.Parameters, name)
		}
	}
	if len(fromParameters) > 0 {
		e.RecoveryConf = fromParameters
	}
	if standby == nil {
		return
	}
	if standby.RestoreCommand != "" {
		e.RecoveryConf["restore_command"] = standby.RestoreCommand
	}
	if standby.ArchiveCleanupCommand != "" {
		e.RecoveryConf["archive_cleanup_command"] = standby.ArchiveCleanupCommand
	}
}

// firstList returns the first list that is not nil, even if it is empty.
func firstList[L ~[]T, T any](lists ...L) L {
	for _, list := range lists {
		if list != nil {
			return list
		}
	}
	return nil
}

func firstOf[T any](def T, values ...*T) T {
	for _, v := range values {
		if v != nil {
			return *v
		}
	}
	return def
}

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
