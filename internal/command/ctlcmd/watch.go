package ctlcmd

import (
	"bytes"
	"context"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgha/pgha/internal/base/safetext"
)

// watchOptions holds the flags -W and -w (row L-11).
type watchOptions struct {
	every2  bool
	seconds float64
}

func (o *watchOptions) add(cmd *cobra.Command) {
	cmd.Flags().BoolVarP(&o.every2, "watch-every-2", "W", false, "repeat every 2 seconds")
	cmd.Flags().Float64VarP(&o.seconds, "watch", "w", 0, "repeat at this interval, in seconds")
}

func (o *watchOptions) interval() time.Duration {
	switch {
	case o.seconds > 0:
		return time.Duration(o.seconds * float64(time.Second))
	case o.every2:
		return 2 * time.Second
	default:
		return 0
	}
}

const clearScreen = "\x1b[H\x1b[2J"

// repeat calls show once or, with a watch flag, until it is interrupted. Errors are displayed and do not end the watch,
// because it is most useful during an outage.
func (a *app) repeat(ctx context.Context, opt watchOptions, show func(context.Context, io.Writer) error) error {
	interval := opt.interval()
	if opt.seconds < 0 {
		return usagef("--watch needs a positive number of seconds")
	}
	if interval == 0 {
		return show(ctx, a.env.stdout)
	}
	for {
		var screen bytes.Buffer
		if err := show(ctx, &screen); err != nil {
			if ctx.Err() != nil {
				return nil //nolint:nilerr // an interrupt is the normal way to end a watch
			}
			a.env.ui.printError(&screen, err)
		}
		if a.env.stdoutTTY {
			if _, err := io.WriteString(safetext.Unfiltered(a.env.stdout), clearScreen); err != nil {
				return err
			}
		}
		if _, err := a.env.stdout.Write(screen.Bytes()); err != nil {
			return err
		}
		if a.env.sleep(ctx, interval) != nil {
			return nil //nolint:nilerr // an interrupt is the normal way to end a watch
		}
	}
}
