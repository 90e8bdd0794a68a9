//go:build race

package daemon

// raceDetector reports whether the race detector is enabled, which adds allocations.
const raceDetector = true
