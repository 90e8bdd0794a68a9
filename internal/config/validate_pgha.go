package config

import (
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/pgha/pgha/internal/base/fsutil"
	"github.com/pgha/pgha/internal/base/pgoptions"
)

func (v *validator) watchdog() {
	if m := v.c.Watchdog.SafetyMargin; m < 0 && m != -time.Second {
		v.bad("watchdog.safety_margin", m.String(), "expected a number of seconds, or -1 for half the ttl")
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
	data := p.DataDir
	switch {
	case !filepath.IsAbs(data): // its type reports it
		return
	case data == "/":
		v.bad("postgresql.data_dir", data, "expected a dedicated directory")
		return
	}
	if fsutil.Inside(p.Pgpass, data) {
		v.warn("postgresql.pgpass", "%s: is inside postgresql.data_dir, so base backups copy it to other members",
			quoteValue(p.Pgpass))
	}
	v.outsideData("pgha.state_dir", g.StateDir)
	if g.Etcd.Enabled {
		v.outsideData("pgha.etcd.data_dir", g.Etcd.DataDir)
	}
}

func (v *validator) pgha() {
	g := v.c.Pgha
	const shortestTTL = 3 * time.Second
	if least := marginFloor(shortestTTL); g.SafetyMargin != 0 && g.SafetyMargin < least {
		v.bad("pgha.safety_margin", g.SafetyMargin.String(),
			fmt.Sprintf("expected at least ttl/8 + 0.3 s, which is %s for the shortest ttl; or omit the setting", least))
	}
	v.dynamic(declaredPath, g.Declared)
	v.declaration()
	if g.Kubernetes.RoleLabel != "" && !statefulSetPod.MatchString(v.c.Name) {
		v.bad("name", v.c.Name,
			"expected the name of the member's pod in a StatefulSet, such as pg-0, because pgha.kubernetes is set")
	}
}

// outsideData checks that neither of dir and the data directory contains the other.
func (v *validator) outsideData(path, dir string) {
	switch data := v.c.PostgreSQL.DataDir; {
	case fsutil.Inside(dir, data):
		v.bad(path, dir, "expected a directory outside postgresql.data_dir ("+data+")")
	case fsutil.Inside(data, dir):
		v.bad(path, dir, "expected a directory that does not contain postgresql.data_dir ("+data+")")
	}
}

func (v *validator) embeddedEtcd() {
	e := v.c.Pgha.Etcd
	const section = "pgha.etcd."
	if !e.Enabled {
		return
	}
	if e.DataDir == "" {
		v.missing(section+"data_dir", "an absolute path, e.g. /var/lib/pgha/etcd")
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
