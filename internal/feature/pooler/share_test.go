package pooler

import (
	"fmt"
	"slices"
	"strconv"
	"testing"
)

func TestShare_FitsPoolsIntoLimit(t *testing.T) {
	pools := func(count, servers, waiting int) []row {
		return slices.Repeat([]row{{"sv_active": strconv.Itoa(servers), "cl_waiting": strconv.Itoa(waiting)}}, count)
	}
	configured, err := minimalConfig(t).settings()
	must(t, err)
	for name, c := range map[string]struct {
		pools []row
		want  string // the size, the idle timeout and the lifetime
	}{
		"three full pools":           {pools(3, 16, 500), "16 60 3600"},
		"a full pool and small ones": {append(pools(40, 1, 0), pools(1, 16, 500)...), "16 60 3600"},
		"pools without clients":      {pools(500, 0, 0), "16 60 3600"},
		"the largest pool shrinks":   {append(pools(50, 1, 0), pools(1, 5, 500)...), "13 1 3600"},
		"a fifth pool gets a share":  {append(pools(4, 16, 500), pools(1, 0, 500)...), "12 1 1"},
		"five pools have shrunk":     {pools(5, 12, 500), "12 1 3600"},
		"more pools than servers":    {append(pools(66, 1, 0), row{"sv_login": "1", "cl_waiting": "1"}), "1 1 1"},
	} {
		s := share(c.pools, configured, 66)
		if got := fmt.Sprint(s[poolSize], " ", s[idleTimeout], " ", s[lifetime]); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}
