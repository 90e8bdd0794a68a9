package certrenewal

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/base/problem"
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
		{left: 14*day - time.Minute, want: []problem.Code{CertificateExpiring}},
		{left: -time.Second, load: &pki.Error{}, want: []problem.Code{CertificateExpiring, TLSReloadFailed}},
		{left: 20 * day, written: errors.New("disk full"), want: []problem.Code{TLSReloadFailed}},
	} {
		var got []problem.Code
		for _, p := range problems(pki.Status{NotAfter: now.Add(c.left), Err: c.load}, c.written, now) {
			got = append(got, p.Code)
			if expired := p.Code == CertificateExpiring && c.left < 0; expired != (p.Severity == problem.Critical) {
				t.Errorf("%s left: %s is %s", c.left, p.Code, p.Severity)
			}
		}
		if !slices.Equal(got, c.want) {
			t.Errorf("%s left: got %v, want %v", c.left, got, c.want)
		}
	}
}
