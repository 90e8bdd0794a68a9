package tuning

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"slices"
	"strings"
)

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
