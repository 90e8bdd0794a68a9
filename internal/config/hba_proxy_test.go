package config

import (
	"net/netip"
	"strings"
	"testing"
)

func TestLocksOutProxy(t *testing.T) {
	proxy := netip.MustParseAddr("10.0.0.1")
	for rules, want := range map[string]bool{
		"hostssl all all 10.9.0.5/32 md5":                              true,
		"local all all md5":                                            true,
		"hostnossl all all all md5":                                    true,
		"hostssl all app 10.9.0.0/24 md5;hostssl all admin all md5":    true,
		"hostssl all all 10.0.0.0/8 reject;hostssl all all all md5":    true,
		"hostssl all all 10.9.0.5/32 md5;host all all 10.0.0.0/24 md5": false,
		"hostssl all intern all reject;hostssl all all all md5":        false,
		"hostnossl all all all reject;host all all all md5":            false,
		"hostssl app app 10.0.0.0 255.0.0.0 md5":                       false,
		"host replication cdc 10.9.0.5/32 md5;host app app all md5":    false,
		"hostssl all all samenet md5":                                  false,
		"include other.conf":                                           false,
	} {
		var all, replicas Dynamic
		all.PostgreSQL.PgHBA, replicas.PostgreSQL.PgHBAReplica = strings.Split(rules, ";"), strings.Split(rules, ";")
		if LocksOutProxy(Dynamic{}, all, proxy) != want || LocksOutProxy(Dynamic{}, replicas, proxy) != want {
			t.Errorf("%s: want %t", rules, want)
		}
		if LocksOutProxy(all, all, proxy) {
			t.Errorf("%s: reported without a change", rules)
		}
	}
}
