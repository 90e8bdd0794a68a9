package etcdserver

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pki"
)

// The others dial an address at which the recreated member does not listen, as they do while its name is unknown.
func TestCallers_BroadcastFindsMembersThatCannotFindTheSender(t *testing.T) {
	t.Parallel()
	cfgs, _ := joinConfigs(t, "a", "b", "c")
	identity, err := pki.Load(pki.Options{Secret: "0123456789abcdefghijklmnopqrstuvwxyzABCDEFGH"})
	if err != nil {
		t.Fatal(err)
	}
	b := net.UDPAddrFromAddrPort(netip.MustParseAddrPort(cfgs[1].ListenPeer))
	cfgs[1].broadcastTo = b
	var rs []*running
	for i := range cfgs {
		cfgs[i].Seeds, cfgs[i].Identity = list(cfgs[:i+1]...), identity
		rs = append(rs, start(t, cfgs[i]))
		rs[i].wait(t)
	}
	voters(t, rs...)
	if err := rs[0].stop(t); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		name, advertised string
		to               *net.UDPAddr
		found            bool
	}{
		{"no broadcast", cfgs[0].ListenPeer, nil, false},
		{"a stranger", "stranger:2380", b, false},
		{"the member", cfgs[0].ListenPeer, b, true},
	} {
		c := cfgs[0]
		c.Seeds, c.AdvertisePeer, c.broadcastTo = nil, tt.advertised, tt.to
		c.ListenPeer = strings.Replace(c.ListenPeer, "127.0.0.1:", "127.0.0.2:", 1)
		c.setDefaults()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		err := c.followCallers(ctx)
		for errors.Is(err, errAgain) { // as a starting member does after a late response
			err = c.followCallers(ctx)
		}
		cancel()
		if err != nil {
			t.Fatalf("%s: %v", tt.name, err)
		}
		if found := slices.Contains(c.others(), cfgs[1].ListenClient); found != tt.found {
			t.Errorf("%s: it knows %q", tt.name, c.others())
		}
	}
}

func TestBroadcastAddresses_CoverEachIPv4Subnet(t *testing.T) {
	t.Parallel()
	var subnets []net.Addr
	for _, text := range []string{"127.0.0.1/8", "192.0.2.7/25", "2001:db8::1/64", "198.51.100.9/24"} {
		ip, subnet, err := net.ParseCIDR(text)
		if err != nil {
			t.Fatal(err)
		}
		subnets = append(subnets, &net.IPNet{IP: ip, Mask: subnet.Mask})
	}
	if got := fmt.Sprint(broadcastAddresses(subnets, 2380)); got != "[192.0.2.127:2380 198.51.100.255:2380]" {
		t.Errorf("got %s", got)
	}
}
