package setup

import (
	"net/netip"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/hostfile"
	"github.com/pgha/pgha/internal/profile"
)

func TestVIPDevice_AcceptsOnlyHostAddressesOfLocalSubnets(t *testing.T) {
	subnets := []subnet{
		{"eth1", netip.MustParsePrefix("10.0.1.9/32")}, // this host holds the address
		{"eth0", netip.MustParsePrefix("10.0.0.1/24")},
		{"eth1", netip.MustParsePrefix("10.0.1.1/24")},
		{"eth2", netip.MustParsePrefix("fd00::1/64")},
	}
	for vip, want := range map[string]string{
		"10.0.0.9": "eth0", "10.0.1.9": "eth1", "fd00::9": "eth2", "10.0.0.1": "address of this host",
		"10.0.0.0": "reserved", "10.0.0.255": "reserved", "10.0.2.9": "not in a subnet",
	} {
		got, err := vipDevice(netip.MustParseAddr(vip), subnets)
		if err != nil {
			got = errhint.Text(err)
		}
		if !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", vip, got, want)
		}
	}
}

func TestRun_RejectsInvalidClientAddresses(t *testing.T) {
	for _, c := range []hostfile.Choices{
		{VIP: "10.0.0.9/24"},
		{VIP: "db"},
		{VIP: "127.0.0.9"},
		{VIP: "::ffff:10.0.0.9"},
		{DNSName: "db:5000"},
		{DNSName: "*.example.com"},
		{DNSName: "10.0.0.9"},
		{DNSName: "member.pgha.internal"},
	} {
		err := Run(t.Context(), Options{Choices: c, Format: "text"}, Console{})
		if errhint.Of(err) == "" || !strings.Contains(err.Error(), `"`+c.VIP+c.DNSName+`": not a`) {
			t.Errorf("%s%s: got %v", c.VIP, c.DNSName, err)
		}
	}
}

func TestAppPassword_OnlyFirstHostHasIt(t *testing.T) {
	o := defaults()
	o.Config, o.DNSName = filepath.Join(t.TempDir(), "pgha.yml"), "db.example.com"
	first, _ := load(t, o, testMachine(t, "db1", "10.0.0.1", "15"))
	writeFiles(t, first)
	again := mustPlanAgain(t, first, Options{})
	token := again.Token()
	second, _ := load(t, Options{Token: token, Config: filepath.Join(t.TempDir(), "pgha.yml")},
		testMachine(t, "db2", "10.0.0.2", "15"))
	for p, want := range map[*planned]string{again: first.app.password, second: ""} {
		if user, password := p.report().login(); user != profile.AppRole || password != want || p.AppVerifier != first.AppVerifier {
			t.Errorf("%s: got %s with the password %q, want %q", p.Name, user, password, want)
		}
		if url := p.report().connections()["write"].URL; !strings.HasPrefix(url, "postgresql://app@db.example.com:5000/app?") {
			t.Errorf("%s: got %s", p.Name, url)
		}
	}
	if strings.Contains(string(configuration(t, first)), first.app.password) {
		t.Error("the configuration contains the password")
	}
}
