package datadir

import (
	"testing"

	"golang.org/x/sys/unix"
)

func TestNearlyFull_IgnoresReservedBlocks(t *testing.T) {
	for _, c := range []struct {
		name string
		fs   unix.Statfs_t
		want bool
	}{
		{"54% used, most blocks reserved", unix.Statfs_t{Blocks: 252, Bfree: 203, Bavail: 42}, false},
		{"75% used", unix.Statfs_t{Blocks: 100, Bfree: 25, Bavail: 25}, false},
		{"76% used", unix.Statfs_t{Blocks: 100, Bfree: 24, Bavail: 24}, true},
		{"only reserved blocks are free", unix.Statfs_t{Blocks: 100, Bfree: 50}, true},
	} {
		if got := nearlyFull(c.fs); got != c.want {
			t.Errorf("%s: got %v", c.name, got)
		}
	}
}
