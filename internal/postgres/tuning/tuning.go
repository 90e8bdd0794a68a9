// Package tuning holds the rule of the cluster setting pgha.tune: defaults for PostgreSQL's parameters that each member
// derives from its own host. docs/how-to/change-settings.md states the rule for users.
package tuning

import (
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
)

// Library is loaded in addition to the user's shared_preload_libraries, if it is installed.
const Library = "pg_stat_statements"

const megabyte = 1 << 20

// Host holds the resources of a member, in bytes. Zero is unknown.
type Host struct {
	Memory                int64
	DataVolume, WALVolume int64
}

// Sizes returns the parameters that depend on the host. It omits those whose resource is unknown.
func (h Host) Sizes(maxConnections int) map[string]string {
	sizes := map[string]string{}
	set := func(name string, bytes, leastMB, mostMB int64) {
		mb := min(max(bytes/megabyte, leastMB), mostMB)
		if mb > 256 {
			mb -= mb % 64 // the kernel's figures vary slightly
		}
		sizes[name] = fmt.Sprintf("%dMB", mb)
	}
	const unlimited = 1 << 22
	if h.Memory > 0 {
		set("shared_buffers", h.Memory/4, 16, unlimited)
		set("effective_cache_size", h.Memory/4*3, 16, unlimited)
		set("maintenance_work_mem", h.Memory/16, 16, 1024)
		set("work_mem", h.Memory/4/int64(max(maxConnections, 1)), 4, 64)
	}
	if h.WALVolume > 0 {
		set("max_wal_size", h.WALVolume/10, 256, 8192)
	}
	if h.DataVolume > 0 { // one query cannot fill the volume
		set("temp_file_limit", h.DataVolume/4, 256, 1<<20)
	}
	return sizes
}

// Defaults returns all parameters of the rule, except shared_preload_libraries.
func (h Host) Defaults(maxConnections int) map[string]string {
	defaults := map[string]string{
		"log_line_prefix": "%m [%p] %q%u@%d ", "track_io_timing": "on",
		"hot_standby_feedback": "on", // otherwise a query on a standby fails as soon as vacuum removes one of its rows
		// Bind parameters and statements such as ALTER ROLE can contain passwords. For the same reason, nothing here
		// logs a statement that is slow, waits for a lock or writes a temporary file.
		"log_parameter_max_length": "0", Library + ".track_utility": "off",
	}
	maps.Copy(defaults, h.Sizes(maxConnections))
	return defaults
}

// PoolerConnections returns the number of server connections for each of a number of poolers. Together they leave a
// third of maxConnections to other sessions. The Helm chart repeats this rule.
func PoolerConnections(maxConnections, poolers int) int {
	return max(maxConnections*2/3/max(poolers, 1), 4)
}

// Memory returns the bytes that this process and its children may use: the host's memory, or a lower limit of a control
// group. It returns zero if that is unknown, as in a Kubernetes pod without a limit, which shares its node.
func Memory() int64 { return memory(os.DirFS("/"), os.Getenv("KUBERNETES_SERVICE_HOST") != "") }

func memory(root fs.FS, inPod bool) int64 {
	total := readNumber(root, "proc/meminfo", "MemTotal: %d") << 10
	limit := total
	groups, _ := fs.ReadFile(root, "proc/self/cgroup") // without it, there is no limit
	for line := range strings.Lines(string(groups)) {
		_, line, _ = strings.Cut(strings.TrimSpace(line), ":")
		controllers, group, _ := strings.Cut(line, ":")
		mount, file := "sys/fs/cgroup", "memory.max"
		if slices.Contains(strings.Split(controllers, ","), "memory") { // version 1
			mount, file = "sys/fs/cgroup/memory", "memory.limit_in_bytes"
		} else if controllers != "" {
			continue
		}
		// A limit of any ancestor applies. In a container, the mount itself can be the group.
		for group, last := path.Clean("/"+group), ""; group != last; group, last = path.Dir(group), group {
			if bytes := readNumber(root, path.Join(mount, group, file), "%d"); bytes > 0 {
				limit = min(limit, bytes)
			}
		}
	}
	if inPod && limit == total {
		return 0
	}
	return limit
}

// readNumber scans the start of a file. It returns zero if the file is missing or has no number, such as "max".
func readNumber(root fs.FS, name, format string) (n int64) {
	text, _ := fs.ReadFile(root, name)
	_, _ = fmt.Sscanf(string(text), format, &n)
	return n
}
