package ctlcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/base/errhint"
)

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

// printResult prints one member's result as a line of text. With -o json or -o yaml, finishResults prints it instead.
func (a *app) printResult(r admin.MemberResult) {
	if a.structured() {
		return
	}
	fmt.Fprintln(a.env.stdout, a.env.ui.resultLine(r))
}

// finishResults prints the results as JSON or YAML if requested, and returns an error if any member failed.
func (a *app) finishResults(action string, results []admin.MemberResult) error {
	if err := a.print(map[string]any{"results": append([]admin.MemberResult{}, results...)}, nil); err != nil {
		return err
	}
	var failed []string
	hint := ""
	for _, r := range results {
		if errors.Is(r.Err, context.Canceled) {
			return fmt.Errorf("stopped waiting for member %s", r.Member)
		}
		if !r.OK {
			failed, hint = append(failed, r.Member), cmp.Or(hint, errhint.Of(r.Err))
		}
	}
	if len(failed) == 0 || a.env.ui.policy().memberFailureSucceeds {
		return nil
	}
	return errhint.With(fmt.Errorf("%s failed on %s", action, strings.Join(failed, ", ")),
		"%s", cmp.Or(hint, "for details, run: pghactl why "+strings.Join(failed, " ")))
}
