package election

import (
	"slices"
	"testing"
)

func storedDumps() []StoredDump {
	return []StoredDump{
		{Name: "1", Own: true, Finished: true, Intact: true},
		{Name: "2", Finished: true, Intact: true},
		{Name: "3", Own: true, Finished: true, Intact: true},
		{Name: "4", Own: true, Finished: true},
		{Name: "5", Own: true},
		{Name: "6", Own: true, Finished: true, Intact: true},
		{Name: "7", Own: true},
	}
}

func TestDumpsToExpire(t *testing.T) {
	for _, c := range []struct {
		fresh string
		keep  int
		want  []string
	}{
		{"6", 3, []string{"5"}},
		{"6", 2, []string{"5", "1"}},
		{"6", 0, []string{"5", "4", "3", "1"}},
		{"1", 1, []string{"6", "4", "3"}},
		{"4", 1, nil},
		{"7", 1, nil},
	} {
		got := DumpsToExpire(storedDumps(), c.fresh, c.keep).Paths
		if why := ExpiryViolation(storedDumps(), c.fresh, c.keep, got); !slices.Equal(got, c.want) || why != "" {
			t.Errorf("after %s, keeping %d: got %v, violation %q; want %v", c.fresh, c.keep, got, why, c.want)
		}
	}
}

func TestExpiryViolation_RejectsUnsafeRemovals(t *testing.T) {
	for _, names := range [][]string{{"2"}, {"6"}, {"7"}, {"1", "3"}} {
		if ExpiryViolation(storedDumps(), "6", 2, names) == "" {
			t.Errorf("the guard allows removing %v", names)
		}
	}
}
