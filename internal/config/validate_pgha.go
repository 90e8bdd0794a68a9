package config

import (
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/pgoptions"
)

func (v *validator) watchdog() {
	w := v.c.Watchdog
	if !slices.Contains([]WatchdogMode{WatchdogOff, WatchdogAutomatic, WatchdogRequired}, w.Mode) {
		v.bad("watchdog.mode", string(w.Mode), "expected off, automatic or required")
	}
	if w.SafetyMargin < 0 && w.SafetyMargin != -time.Second {
		v.bad("watchdog.safety_margin", w.SafetyMargin.String(), "expected a number of seconds, or -1 for half the ttl")
	}
	v.oneOf("watchdog.driver", w.Driver, "default", "testing")
	if w.Mode != WatchdogOff && !filepath.IsAbs(w.Device) {
		v.bad("watchdog.device", w.Device, "expected an absolute path, e.g. /dev/watchdog")
	}
}

func (v *validator) tags() {
	t := v.c.Tags
	for _, pair := range [][2]string{{tagNoFailover, tagFailoverPriority}, {tagNoSync, tagSyncPriority}} {
		veto, priority := pair[0], pair[1]
		value, given := t[priority]
		if !given || value == nil {
			continue
		}
		n, err := strconv.Atoi(strings.TrimSpace(textOf(value)))
		if err != nil || n < 0 {
			v.bad("tags."+priority, textOf(value), "expected a whole number, 0 or more")
			continue
		}
		if _, both := t[veto]; both && pgoptions.Truthy(t[veto]) != (n <= 0) {
			v.warn("tags."+priority, "%d contradicts tags.%s: %t, which takes precedence",
				n, veto, pgoptions.Truthy(t[veto]))
		}
	}
	for _, name := range []string{tagNoFailover, tagNoSync, tagNoLoadBalance, tagCloneFrom} {
		if text, ok := t[name].(string); ok {
			if b, err := pgoptions.ParseBool(text); err != nil || !b {
				v.warn("tags."+name, "%s: any quoted string counts as true", quoteValue(text))
			}
		}
	}
	if value := t[tagNoStream]; value != nil {
		if _, err := pgoptions.ParseBool(textOf(value)); err != nil {
			v.bad("tags."+tagNoStream, textOf(value), "expected true or false")
		}
	}
	if zone := textOf(t[tagZone]); v.c.Site != "" && zone != v.c.Site {
		v.warn("site", "%s differs from tags.zone: %s, which takes precedence", quoteValue(v.c.Site), quoteValue(zone))
	}
	if source := textOf(t[tagReplicateFrom]); source != "" && source == v.c.Name {
		v.bad("tags."+tagReplicateFrom, source, "expected the name of another member")
	}
}

// directories checks that none of pgha's files are where pg_basebackup and pg_rewind would copy them to other members,
// or where a clone would delete them.
func (v *validator) directories() {
	p, g := v.c.PostgreSQL, v.c.Pgha
	const want = "expected an absolute path"
	data := p.DataDir
	switch {
	case data == "":
		v.missing("postgresql.data_dir", "the absolute path of the data directory, e.g. /var/lib/postgresql/17/main")
		return
	case !filepath.IsAbs(data):
		v.bad("postgresql.data_dir", data, want+", e.g. /var/lib/postgresql/17/main")
		return
	case data == "/":
		v.bad("postgresql.data_dir", data, "expected a dedicated directory")
		return
	}
	if !filepath.IsAbs(p.ConfigDir) {
		v.bad("postgresql.config_dir", p.ConfigDir, want)
	}
	if !filepath.IsAbs(p.Pgpass) {
		v.bad("postgresql.pgpass", p.Pgpass, want)
	} else if within(p.Pgpass, data) {
		v.warn("postgresql.pgpass", "%s: is inside postgresql.data_dir, so base backups copy it to other members",
			quoteValue(p.Pgpass))
	}
	v.outside("pgha.state_dir", g.StateDir, data, "postgresql.data_dir")
	if g.BackupPort < 1 || g.BackupPort > 65535 {
		v.bad("pgha.backup_port", fmt.Sprint(g.BackupPort), "expected a port between 1 and 65535")
	}
	if g.BackupWorker != "" && !filepath.IsAbs(g.BackupWorker) {
		v.bad("pgha.backup_worker", g.BackupWorker,
			"expected the absolute path of the socket of pgha-agent backup-worker")
	}
	if !slices.Contains([]NetworkFence{NetworkFenceOff, NetworkFenceAuto, NetworkFenceRequired}, g.NetworkFence) {
		v.bad("pgha.network_fence", string(g.NetworkFence), "expected auto, off or required")
	}
	v.oneOf("pgha.ui", string(g.UI), string(UIOff), string(UIRead), string(UIFull))
	if g.SafetyMargin != 0 {
		// 3 s is the minimum ttl.
		if least := marginFloor(3 * time.Second); g.SafetyMargin < least {
			v.bad(
				"pgha.safety_margin",
				g.SafetyMargin.String(),
				fmt.Sprintf("expected at least ttl/8 + 0.3 s, which is %s for the shortest ttl; or omit the setting",
					least),
			)
		}
	}
	v.declared()
	v.declaration()
	v.delivery()
	if g.Kubernetes.RoleLabel != "" && !statefulSetPod.MatchString(v.c.Name) {
		v.bad("name", v.c.Name,
			"expected the name of the member's pod in a StatefulSet, such as pg-0, because pgha.kubernetes is set")
	}
	if e := g.Etcd; e.Enabled {
		if e.DataDir == "" {
			v.missing("pgha.etcd.data_dir", "an absolute path, e.g. /var/lib/pgha/etcd")
			return
		}
		v.outside("pgha.etcd.data_dir", e.DataDir, data, "postgresql.data_dir")
	}
}

// outside checks that neither directory contains the other.
func (v *validator) outside(path, dir, other, otherPath string) {
	switch {
	case !filepath.IsAbs(dir):
		v.bad(path, dir, "expected an absolute path")
	case within(dir, other):
		v.bad(path, dir, "expected a directory outside "+otherPath+" ("+other+")")
	case within(other, dir):
		v.bad(path, dir, "expected a directory that does not contain "+otherPath+" ("+other+")")
	}
}

// within reports whether path is dir or below it.
func within(path, dir string) bool {
	rel, err := filepath.Rel(dir, path)
	return err == nil && rel != ".." && !strings.HasPrefix(rel, ".."+string(filepath.Separator))
}

func (v *validator) embeddedEtcd() {
	e := v.c.Pgha.Etcd
	const section = "pgha.etcd."
	for i, host := range e.Seeds {
		v.address(fmt.Sprintf("%sseeds[%d]", section, i), host, portEtcd)
	}
	if !e.Enabled {
		return
	}
	for _, listen := range []struct {
		key, value string
		port       int
	}{{"listen_client", e.ListenClient, portEtcd}, {"listen_peer", e.ListenPeer, portEtcdPeer}} {
		if _, _, err := SplitHostPort(listen.value, 0); err != nil {
			v.bad(section+listen.key, listen.value, fmt.Sprintf("%s%d", wantHostPort, listen.port))
		}
	}
	v.address(section+"advertise_client", e.AdvertiseClient, portEtcd)
	v.address(section+"advertise_peer", e.AdvertisePeer, portEtcdPeer)
	v.oneOf(section+"managed_by", string(e.ManagedBy), string(ManagedByAgent), string(ManagedByService))
	if e.HeartbeatInterval < 10*time.Millisecond {
		v.bad(section+"heartbeat_interval", e.HeartbeatInterval.String(), "expected at least 10ms")
	}
	if timeout := e.ElectionTimeoutFor(Dynamic{}); timeout < 5*e.HeartbeatInterval || timeout > maxElectionTimeout {
		v.bad(section+"election_timeout", timeout.String(),
			fmt.Sprintf("expected from 5 times heartbeat_interval (%s) to 50s", 5*e.HeartbeatInterval))
	}
}

// listener is one address that this node listens on.
type listener struct {
	path  string
	hosts []string
	port  int
}

// ports finds two settings that would bind the same port of the same address.
func (v *validator) ports() {
	var all []listener
	add := func(path, address string) {
		if host, port, err := SplitHostPort(address, 0); err == nil {
			all = append(all, listener{path, []string{host}, port})
		}
	}
	if hosts, port := v.c.PostgreSQL.ListenAddresses(); port != 0 {
		all = append(all, listener{"postgresql.listen", hosts, port})
	}
	add("restapi.listen", v.c.RestAPI.Listen)
	if e := v.c.Pgha.Etcd; e.Enabled {
		add("pgha.etcd.listen_client", e.ListenClient)
		add("pgha.etcd.listen_peer", e.ListenPeer)
	}
	for i, a := range all {
		for _, b := range all[:i] {
			if a.port == b.port && overlap(a.hosts, b.hosts) {
				v.bad(a.path, hostPort(a.hosts[0], a.port), "expected another port: "+b.path+" uses the same")
				break
			}
		}
	}
}

func overlap(a, b []string) bool {
	for _, x := range a {
		for _, y := range b {
			eitherAny, bothLoopback := isAnyHost(x) || isAnyHost(y), isLoopbackHost(x) && isLoopbackHost(y)
			if x == y || eitherAny || bothLoopback {
				return true
			}
		}
	}
	return false
}
