package cluster

import (
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
)

const (
	// overloadDelay is half of the 500 ms for which a confirmation of the primary is valid.
	overloadDelay = 250 * time.Millisecond
	// overloadPressure means that the processors were almost never idle.
	overloadPressure = 0.95
)

// load describes how busy the machine was during a test.
type load struct {
	// delay is the longest time by which this process woke up late.
	delay time.Duration
	// pressure is the share of the time in which a process waited for a processor, or 0 if the kernel does not count it.
	pressure float64
}

func (l load) String() string {
	text := fmt.Sprintf("longest scheduling delay %s, CPU pressure %.0f%%", l.delay.Round(time.Millisecond), 100*l.pressure)
	if l.delay >= overloadDelay || l.pressure >= overloadPressure {
		return "the machine was OVERLOADED, so limits on time may have been missed without a fault of pgha: " + text
	}
	return text
}

// measureLoad measures the load until stop is called.
func measureLoad() (stop func() load) {
	done, result := make(chan struct{}), make(chan load)
	begin, waited := Mono(), processorWait()
	go func() {
		var l load
		for {
			due := Mono() + pollInterval
			select {
			case <-time.After(pollInterval):
				l.delay = max(l.delay, Mono()-due)
			case <-done:
				l.pressure = float64(processorWait()-waited) / float64(Mono()-begin)
				result <- l
				return
			}
		}
	}()
	return func() load {
		close(done)
		return <-result
	}
}

// processorWait returns for how long since the boot some process has waited for a processor, or 0 if that is unknown.
func processorWait() time.Duration {
	text, _ := os.ReadFile("/proc/pressure/cpu")
	some, _, _ := strings.Cut(string(text), "\n")
	_, total, _ := strings.Cut(some, "total=")
	microseconds, _ := strconv.ParseInt(total, 10, 64)
	return time.Duration(microseconds) * time.Microsecond
}
