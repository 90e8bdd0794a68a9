package proc

import (
	"context"
	"os"
	"sync"
	"time"
)

// VersionCache remembers the versions that programs print. It runs a program again only if its file has been replaced,
// so a call normally costs one stat. The zero value is ready for concurrent use.
type VersionCache struct {
	mu   sync.Mutex
	runs map[string]*versionRun
}

type versionRun struct {
	file   os.FileInfo
	output string
	// first and last are the times of the first and the latest run of this file.
	first, last time.Time
}

// Output returns what the program at path prints for the given argument, such as "--version". It returns "" if the
// program is missing or fails, which is normal while a package is being installed. A program that fails is run again
// at intervals that double.
func (c *VersionCache) Output(ctx context.Context, path, arg string) string {
	c.mu.Lock()
	defer c.mu.Unlock()
	file, err := os.Stat(path)
	if err != nil {
		return ""
	}
	now, run := time.Now(), c.runs[path]
	if run == nil || !os.SameFile(run.file, file) || !run.file.ModTime().Equal(file.ModTime()) {
		run = &versionRun{file: file, first: now, last: now}
		if c.runs == nil {
			c.runs = map[string]*versionRun{}
		}
		c.runs[path] = run
	}
	if run.output == "" && now.Sub(run.last) >= run.last.Sub(run.first) {
		run.output, _ = versionOutput(ctx, nil, path, arg) // empty after a failure
		run.last = now
	}
	return run.output
}
