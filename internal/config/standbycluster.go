package config

import (
	"strconv"
	"strings"
)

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
