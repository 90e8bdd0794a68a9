package pooler

import (
	"context"
	"errors"
	"math"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
)

// PgBouncer has no place for notes, and before version 1.19 it does not even show that it is paused. Markers are
// therefore entries in a list in which unknown names have no effect. Unlike a record in the consensus store, a marker
// disappears together with the pause when PgBouncer restarts, and a resumer needs no access to the store.
const (
	markerSetting = "ignore_startup_parameters"
	markerPrefix  = "pgha_pause?"
	// supervisedEntry shows that a Supervisor runs this PgBouncer.
	supervisedEntry = "pgha_supervised"
	// idLength is the number of characters in the ID of a marker.
	idLength = 8
)

// state is the stage of a pause.
type state string

const (
	held     state = "held"     // the holder renews the marker
	released state = "released" // the pools resume as soon as the route is writable
	done     state = "done"     // unlike a missing marker, this cannot be the effect of RELOAD
	// failedOver is no pause. It has the Supervisor close the connections to the previous primary.
	failedOver state = "failover"
)

// marker records a pause by pgha. The zero value means that there is none.
type marker struct {
	ID    string
	State state
	// Left is the time until the pause ends in any case. It changes with each renewal. No clocks are compared.
	Left time.Duration
	// Databases are the paused ones. It is empty if the whole pooler is paused.
	Databases []string
	// Timeouts holds the values of the clientTimeouts before the pause, if it suspends them.
	Timeouts []string
}

func (m marker) pausing() bool { return m.State == held || m.State == released }

func (m marker) String() string {
	v := url.Values{"id": {m.ID}, "state": {string(m.State)}}
	if m.pausing() {
		v["ms"], v["db"] = []string{strconv.FormatInt(max(0, m.Left.Milliseconds()), 10)}, m.Databases
		if len(m.Timeouts) > 0 {
			v.Set("t", strings.Join(m.Timeouts, "_"))
		}
	}
	return markerPrefix + v.Encode()
}

func entries(settings row) []string {
	return strings.FieldsFunc(settings[markerSetting], func(r rune) bool { return r == ',' || r == ' ' })
}

func markerIn(settings row) marker {
	for _, entry := range entries(settings) {
		if text, ok := strings.CutPrefix(entry, markerPrefix); ok {
			v, _ := url.ParseQuery(text)                   // the fields that can be parsed still apply
			ms, _ := strconv.ParseInt(v.Get("ms"), 10, 32) // without a limit, the pause ends immediately
			m := marker{
				ID: v.Get("id"), State: state(v.Get("state")), Left: time.Duration(ms) * time.Millisecond,
				Databases: v["db"],
			}
			if v.Has("t") {
				m.Timeouts = strings.Split(v.Get("t"), "_")
			}
			return m
		}
	}
	return marker{}
}

func (c *console) marker(ctx context.Context) (marker, error) {
	settings, err := c.settings(ctx)
	return markerIn(settings), err
}

var errOtherPause = errors.New("another pause by pgha is in progress")

// mark writes m. It returns errOtherPause instead of replacing the marker of another pause.
func (c *console) mark(ctx context.Context, m marker) error {
	settings, err := c.settings(ctx)
	if err != nil {
		return err
	}
	if now := markerIn(settings); now.pausing() && now.ID != m.ID {
		return errOtherPause
	}
	if err := c.set(ctx, markerSetting, withMarker(settings, m)); err != nil || !m.pausing() {
		return err
	}
	return c.suspendTimeouts(ctx, m, settings) // with each renewal, because RELOAD restores them
}

// withMarker returns the value of markerSetting in which m replaces any other marker.
func withMarker(settings row, m marker) string {
	list := slices.DeleteFunc(entries(settings), func(entry string) bool {
		return strings.HasPrefix(entry, markerPrefix)
	})
	return strings.Join(append(list, m.String()), ",")
}

// markerFits reports whether every marker of a pause of these databases can be written.
func markerFits(settings row, databases []string, timeouts ...string) bool {
	longest := marker{
		ID: strings.Repeat("x", idLength), State: released, Left: math.MaxInt32 * time.Millisecond,
		Databases: databases,
		Timeouts:  timeouts,
	}
	return len(quote(withMarker(settings, longest))) <= maxValue
}

// finish resumes the pools that m names, and records that.
func (c *console) finish(ctx context.Context, m marker) error {
	if err := c.resume(ctx, m.Databases); err != nil {
		return err
	}
	if err := c.restoreTimeouts(ctx, m, maxBacklogWait); err != nil {
		return err
	}
	return c.mark(ctx, marker{ID: m.ID, State: done})
}
