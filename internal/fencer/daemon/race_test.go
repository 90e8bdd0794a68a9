//go:build race

package daemon

// raceDetector says that allocations are not only the program's own.
const raceDetector = true
