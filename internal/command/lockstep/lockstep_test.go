package lockstep

import (
	"slices"
	"strconv"
	"testing"

	"pgregory.net/rapid"
)

// Hosts step and exchange their progress in any order, while operators end the migration on any of them.
func TestProgress_HostsStayInStep(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		hosts := []string{"0", "1", "2"}
		own := []Progress{{Goal: Migrate}, {Goal: Migrate}, {Goal: Migrate}}
		seen := []map[string]Progress{{}, {}, {}}
		begun := map[Goal]bool{}
		for range 200 {
			i := rapid.IntRange(0, 2).Draw(t, "host")
			switch action := rapid.IntRange(0, 40).Draw(t, "action"); {
			case action == 40 && own[i].Goal == Migrate:
				own[i] = own[i].Follow(Progress{Goal: rapid.SampledFrom([]Goal{Finish, Back}).Draw(t, "goal")})
			case action == 39: // a reboot
				clear(seen[i])
			case action%2 == 0:
				peer := action / 2 % 3
				seen[i][strconv.Itoa(peer)] = own[peer]
				own[i] = own[i].Follow(own[peer])
			case len(own[i].Behind(slices.Delete(slices.Clone(hosts), i, i+1), seen[i])) == 0:
				for _, peer := range own {
					if peer.Goal < own[i].Goal || peer.Goal == own[i].Goal && peer.Done < own[i].Done {
						t.Fatalf("host %d begins a step before another has completed the previous one: %v", i, own)
					}
				}
				begun[own[i].Goal] = true
				own[i].Done++
			}
		}
		if begun[Finish] && begun[Back] {
			t.Fatal("the migration was both finished and rolled back")
		}
	})
}

func TestProgress_LostHostIsNotAwaited(t *testing.T) {
	p := Progress{Goal: Migrate, Done: 3}.Follow(Progress{Goal: Back, Without: []string{"b"}})
	if got := p.Behind([]string{"a", "b"}, nil); p.Done != 0 || !slices.Equal(got, []string{"a"}) {
		t.Errorf("after %d steps, it waits for %v", p.Done, got)
	}
}
