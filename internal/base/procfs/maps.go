package procfs

import (
	"slices"
	"strings"
)

// DeletedLibraries returns the shared libraries of a process whose files have been deleted or replaced by a rename.
func DeletedLibraries(pid int) (paths []string) {
	for line := range strings.Lines(read(pid, "maps")) {
		mapping, deleted := strings.CutSuffix(line, " (deleted)\n")
		// Shared memory appears as a deleted file too.
		if i := strings.IndexByte(mapping, '/'); deleted && i >= 0 && strings.Contains(mapping[i:], ".so") {
			paths = append(paths, mapping[i:])
		}
	}
	return slices.Compact(paths)
}
