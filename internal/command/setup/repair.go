package setup

import (
	"context"

	"github.com/pgha/pgha/internal/hostfile"
)

// repairHost is the transition of init without flags. It keeps the stored host, and restores its files.
func repairHost(_ context.Context, old *hostfile.Host, o Options, f facts) (*transition, error) {
	t, err := applyFlags(old, o, f) // the flags that request no change must still fit the host
	if err != nil {
		return nil, err
	}
	t.host = storedHost(old, f.member)
	t.extent = filesOnly
	t.shown = f.member.present
	return t, nil
}

// storedHost returns a copy of old with the present backup options, whose file is the operator's.
func storedHost(old *hostfile.Host, member *memberFacts) *hostfile.Host {
	h := old.Clone()
	h.BackupOptions = member.choices.BackupOptions
	member.forgetRemovedSite(h)
	return h
}
