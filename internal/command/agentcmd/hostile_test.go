package agentcmd

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/dcs"
)

// A semicolon separates commands on HAProxy's runtime socket.
func TestAddresses_IgnoreAddressWithZone(t *testing.T) {
	a := &addressSyncer{members: map[string]netip.AddrPort{}}
	member := func(name, host string) dcs.KV {
		return dcs.KV{Key: dcs.PrefixMembers + name, Value: fmt.Appendf(nil, `{"conn_url":"postgres://%s:5432/x"}`, host)}
	}
	a.record(dcs.Snapshot{KVs: []dcs.KV{
		member("a", "[fe80::1%25x;disable%20frontend%20primary;]"), member("b", "[fd00::1]"),
	}})
	if len(a.members) != 1 || !a.members["b"].IsValid() {
		t.Errorf("recorded %v, want only b", a.members)
	}
}

func TestStatusLine_IsOneCommand(t *testing.T) {
	if got := statusLine("x\nMAINPID=1\n" + strings.Repeat("y", 1<<20)); strings.Contains(got, "\n") || len(got) > 4096 {
		t.Errorf("got %d bytes: %.40q", len(got), got)
	}
}
