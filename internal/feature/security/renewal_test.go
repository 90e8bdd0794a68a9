package security

import (
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/config"
	"github.com/pgha/pgha/internal/dcs"
)

func TestProblems_AnnounceExpiryFourteenDaysAhead(t *testing.T) {
	const day = 24 * time.Hour
	now := time.Now()
	for _, c := range []struct {
		left          time.Duration
		load, written error
		want          []problem.Code
	}{
		{left: 14*day + time.Minute},
		{left: 14*day - time.Minute, want: []problem.Code{problem.CertificateExpiring}},
		{left: -time.Second, load: &pki.Error{}, want: []problem.Code{problem.CertificateExpiring, TLSReloadFailed}},
		{left: 20 * day, written: errors.New("disk full"), want: []problem.Code{TLSReloadFailed}},
	} {
		var got []problem.Code
		for _, p := range certificateProblems(pki.Status{NotAfter: now.Add(c.left), Err: c.load}, c.written, now) {
			got = append(got, p.Code)
			if expired := p.Code == problem.CertificateExpiring && c.left < 0; expired != (p.Severity == problem.Critical) {
				t.Errorf("%s left: %s is %s", c.left, p.Code, p.Severity)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s left: got %v, want %v", c.left, got, c.want)
		}
	}
}

func TestClientNames_ListMembersOnlyWithProxy(t *testing.T) {
	s := dcs.Snapshot{KVs: []dcs.KV{
		{Key: dcs.MemberKey("a"), Value: []byte(`{"conn_url": "postgres://[fd00::1]:5432/postgres"}`)},
		{Key: dcs.MemberKey("b"), Value: []byte(`{}`)},
	}}
	for proxy, want := range map[bool][]string{false: {"10.0.0.9"}, true: {"10.0.0.9", "fd00::1"}} {
		if got := clientNames(config.Clients{Proxy: proxy, VIP: "10.0.0.9"}, s); !slices.Equal(got, want) {
			t.Errorf("proxy %t: got %q, want %q", proxy, got, want)
		}
	}
}

func TestMergeNames_DropOnlyOldestUnusedNames(t *testing.T) {
	var known []string
	for i := range maxNames {
		known = append(known, fmt.Sprint("db", i))
	}
	got := mergeNames(known, []string{"db0", "new"})
	if want := slices.Concat(known[:1], known[2:], []string{"new"}); !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestRestoreNames_CertificateKeepsNamesAfterRestart(t *testing.T) {
	options, dir := pki.Options{Secret: pki.NewSecret(), Hosts: []string{"10.0.0.1"}}, t.TempDir()
	start := func() *pki.Identity {
		identity, err := pki.Load(options)
		if err != nil {
			t.Fatal(err)
		}
		RestoreNames(identity, dir)
		return identity
	}
	leaf := func(i *pki.Identity) *x509.Certificate { return i.ServerConfig().Certificates[0].Leaf }
	first := start()
	first.SetClientNames([]string{"10.0.0.2", "db.example.com"})
	for _, want := range []bool{true, false} {
		if changed, err := first.Refresh(); changed != want || err != nil {
			t.Fatalf("Refresh returned %t, %v; want %t", changed, err, want)
		}
	}
	if err := saveNames(first, dir); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"10.0.0.1", "10.0.0.2", "db.example.com", pki.DerivedMemberName} {
		if err := leaf(start()).VerifyHostname(name); err != nil {
			t.Error(err)
		}
	}
}
