package tuning

import (
	"fmt"
	"testing"
	"testing/fstest"

	"github.com/pgha/pgha/internal/profile"
)

func TestSizes(t *testing.T) {
	const gigabyte = 1 << 30
	for host, want := range map[Host]string{
		{}: "    ",
		{Memory: 256 * megabyte, WALVolume: gigabyte}:       "64MB 192MB 16MB 4MB 256MB",
		{Memory: 24 * gigabyte, WALVolume: 50 * gigabyte}:   "6144MB 18432MB 1024MB 20MB 5120MB",
		{Memory: 512 * gigabyte, WALVolume: 900 * gigabyte}: "131072MB 393216MB 1024MB 64MB 8192MB",
	} {
		s := host.Sizes(profile.MaxConnections)
		got := fmt.Sprintf("%s %s %s %s %s",
			s["shared_buffers"], s["effective_cache_size"], s["maintenance_work_mem"], s["work_mem"], s["max_wal_size"])
		if got != want {
			t.Errorf("%+v: got %q, want %q", host, got, want)
		}
	}
}

func TestSizes_LimitTemporaryFiles(t *testing.T) {
	for volume, want := range map[int64]string{0: "", 100 << 30: "25600MB", 100 << 40: "1048576MB"} {
		if got := (Host{DataVolume: volume}).Sizes(profile.MaxConnections)["temp_file_limit"]; got != want {
			t.Errorf("%d bytes: got %q, want %q", volume, got, want)
		}
	}
}

func TestPoolerConnections_LeavesAThirdOfTheConnections(t *testing.T) {
	for poolers := 1; poolers <= 20; poolers++ {
		if used := poolers * PoolerConnections(profile.MaxConnections, poolers); used > profile.MaxConnections*2/3 {
			t.Errorf("%d poolers use %d connections", poolers, used)
		}
	}
}

func TestMemory_UsesLowestLimit(t *testing.T) {
	const total, v2, v1 = 8000 << 10, "sys/fs/cgroup/", "sys/fs/cgroup/memory/"
	for name, c := range map[string]struct {
		groups string
		files  map[string]string
		inPod  bool
		want   int64
	}{
		"no limit":          {"0::/a/b", map[string]string{v2 + "a/b/memory.max": "max"}, false, total},
		"limit of a slice":  {"0::/a/b", map[string]string{v2 + "a/b/memory.max": "900", v2 + "a/memory.max": "700"}, false, 700},
		"pod":               {"0::/", map[string]string{v2 + "memory.max": "500"}, true, 500},
		"pod without limit": {"0::/", map[string]string{v2 + "memory.max": "max"}, true, 0},
		"version 1":         {"4:memory:/docker/x\n0::/", map[string]string{v1 + "memory.limit_in_bytes": "600"}, false, 600},
		"limit above total": {"4:memory:/", map[string]string{v1 + "memory.limit_in_bytes": "9223372036854771712"}, false, total},
	} {
		root := fstest.MapFS{
			"proc/meminfo":     {Data: []byte("MemTotal:       8000 kB\nMemFree: 1 kB\n")},
			"proc/self/cgroup": {Data: []byte(c.groups + "\n")},
		}
		for file, text := range c.files {
			root[file] = &fstest.MapFile{Data: []byte(text + "\n")}
		}
		if got := memory(root, c.inPod); got != c.want {
			t.Errorf("%s: got %d, want %d", name, got, c.want)
		}
	}
}
