package ctlcmd

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/dustin/go-humanize"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/base/safetext"
)

// progressLine displays the progress of a long operation. On a terminal it redraws one line. Otherwise it prints a new
// line periodically.
type progressLine struct {
	w   io.Writer
	tty bool
	now func() time.Time

	start, lastPrint time.Time
	firstDone        int64
	lastDone         int64
	drawn            bool
}

// plainProgressInterval is the time between progress lines when standard error is not a terminal.
const plainProgressInterval = 10 * time.Second

func newProgressLine(e *env) *progressLine {
	return &progressLine{w: e.stderr, tty: e.stderrTTY, now: e.now}
}

// update displays new values. A total of zero means unknown. If rate is zero, it is computed from earlier updates.
func (p *progressLine) update(label string, done, total int64, rate float64) {
	now := p.now()
	if p.start.IsZero() || done < p.lastDone { // started or restarted
		p.start, p.firstDone = now, done
	}
	p.lastDone = done
	if elapsed := now.Sub(p.start).Seconds(); rate <= 0 && elapsed > 0 {
		rate = float64(done-p.firstDone) / elapsed
	}
	text := progressText(label, done, total, rate)
	if p.tty {
		fmt.Fprint(safetext.Unfiltered(p.w), "\r\x1b[K"+safetext.Line(text))
		p.drawn = true
		return
	}
	if p.lastPrint.IsZero() || now.Sub(p.lastPrint) >= plainProgressInterval {
		fmt.Fprintln(p.w, text)
		p.lastPrint = now
	}
}

// end erases the line, so that later output starts in the first column.
func (p *progressLine) end() {
	if p.drawn {
		fmt.Fprint(safetext.Unfiltered(p.w), "\r\x1b[K")
		p.drawn = false
	}
}

const barWidth = 20

// progressText formats a progress bar, percentage, byte count, rate and estimated remaining time.
func progressText(label string, done, total int64, rate float64) string {
	var b strings.Builder
	b.WriteString(label)
	done = max(done, 0)
	if total > 0 {
		share := min(1, float64(done)/float64(total))
		filled := int(share * barWidth)
		fmt.Fprintf(&b, " [%s%s] %3.0f%%  %s of %s", strings.Repeat("#", filled), strings.Repeat(".", barWidth-filled),
			share*100, humanize.IBytes(uint64(done)), humanize.IBytes(uint64(total)))
	} else if done > 0 {
		fmt.Fprintf(&b, "  %s", humanize.IBytes(uint64(done)))
	}
	if rate >= 1 {
		fmt.Fprintf(&b, "  %s/s", humanize.IBytes(uint64(rate)))
		if left := float64(total - done); total > 0 && left > 0 {
			fmt.Fprintf(&b, "  ETA %s", roundDuration(time.Duration(left/rate*float64(time.Second))))
		}
	}
	return b.String()
}

// roundDuration rounds d to a precision that suits its magnitude.
func roundDuration(d time.Duration) time.Duration {
	switch {
	case d >= time.Hour:
		return d.Round(time.Minute)
	case d >= time.Second:
		return d.Round(time.Second)
	default:
		return d.Round(time.Millisecond)
	}
}

func roundSeconds(s float64) time.Duration {
	return roundDuration(time.Duration(s * float64(time.Second)))
}

// showElapsed displays the elapsed time of a step until stop is called. It prints only to a terminal.
func showElapsed(e *env, step string) (stop func()) {
	if !e.stderrTTY {
		return func() {}
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	start, line := e.now(), newProgressLine(e)
	go func() {
		defer close(done)
		defer line.end()
		for {
			line.update(fmt.Sprintf("%s: %s", step, roundDuration(e.now().Sub(start))), 0, 0, 0)
			if e.sleep(ctx, 200*time.Millisecond) != nil {
				return
			}
		}
	}()
	return func() {
		cancel()
		<-done
	}
}

// eventPrinter displays the events of admin operations.
type eventPrinter struct {
	app        *app
	line       *progressLine // nil unless progress is being displayed
	stopTicker func()        // nil unless the elapsed time is being displayed
}

func (p *eventPrinter) print(event admin.Event) {
	switch event.Kind {
	case admin.EventNotice:
		p.app.env.infof("%s", event.Message)
	case admin.EventStepStarted:
		p.stopTicker = showElapsed(p.app.env, event.Message)
	case admin.EventProgress:
		if p.line == nil {
			p.line = newProgressLine(p.app.env)
		}
		p.line.update(event.Message, event.Done, event.Total, event.Rate)
	case admin.EventStepFinished:
		if p.stopTicker != nil {
			p.stopTicker()
		}
		if p.line != nil {
			p.line.end()
		}
		p.line, p.stopTicker = nil, nil
	case admin.EventResult:
		p.app.printResult(event.Result)
	}
}
