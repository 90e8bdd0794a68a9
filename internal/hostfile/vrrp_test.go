package hostfile

import (
	"net/netip"
	"testing"
)

func TestVRRPIdentity_IsUniqueInSubnet(t *testing.T) {
	for _, subnet := range []string{"10.1.64.0/18", "fd00::/114"} {
		prefix, seen := netip.MustParsePrefix(subnet), map[[2]any]bool{}
		for vip := prefix.Addr(); prefix.Contains(vip); vip = vip.Next() {
			v := vrrpOf(vip.String())
			group, id := v.Group, v.RouterID
			if seen[[2]any{group, id}] || id < 1 || id > 255 {
				t.Fatalf("%s has %s and the router ID %d", vip, group, id)
			}
			seen[[2]any{group, id}] = true
		}
	}
}
