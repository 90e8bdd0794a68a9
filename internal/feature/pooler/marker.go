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

	"github.com/pgha/pgha/internal/base/wait"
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

// marker is polled, so it skips the other settings.
func (c *console) marker(ctx context.Context) (marker, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	rows, err := c.execFiltered(ctx, "SHOW CONFIG", markerSetting)
	if len(rows) == 0 {
		return marker{}, err
	}
	return markerIn(row{markerSetting: rows[0]["value"]}), nil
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

// After a pause, the timeouts stay suspended for at least minBacklogWait, so that the delayed transactions can end, and
// for at most maxBacklogWait while a client is still waiting.
const minBacklogWait, maxBacklogWait = time.Second, 15 * time.Second

// clientTimeouts holds the settings of PgBouncer that count the time for which a pause holds a client. Markers refer
// to them by position, so new ones must be appended.
var clientTimeouts = []string{
	"query_wait_timeout", "client_login_timeout", "query_timeout", "client_idle_timeout", "transaction_timeout",
}

// timeoutsIn returns the value of each of the clientTimeouts, or "" for one that is off or that this version lacks.
func timeoutsIn(settings row) []string {
	values := make([]string, len(clientTimeouts))
	for i, name := range clientTimeouts {
		if seconds := settings.number(name); seconds > 0 {
			values[i] = strconv.FormatFloat(seconds, 'f', -1, 64)
		}
	}
	return values
}

// savedTimeouts returns the values that m has saved, by setting.
func (m marker) savedTimeouts() map[string]string {
	saved := map[string]string{}
	for i, name := range clientTimeouts {
		if i < len(m.Timeouts) && m.Timeouts[i] != "" {
			saved[name] = m.Timeouts[i]
		}
	}
	return saved
}

// suspendTimeouts turns off the timeouts that m has saved. m must have been written, so that a resumer can restore
// them.
func (c *console) suspendTimeouts(ctx context.Context, m marker, settings row) error {
	for name := range m.savedTimeouts() {
		if settings.number(name) == 0 {
			continue
		}
		if err := c.set(ctx, name, "0"); err != nil {
			return err
		}
	}
	return nil
}

// restoreTimeouts undoes suspendTimeouts after the pools have resumed. It leaves a value that has been set since.
func (c *console) restoreTimeouts(ctx context.Context, m marker, backlogWait time.Duration) error {
	if len(m.Timeouts) == 0 {
		return nil
	}
	settings, err := c.settings(ctx)
	if now := markerIn(settings); err != nil || now.ID != m.ID && len(now.Timeouts) > 0 {
		return err
	}
	resumed := time.Now()
	for name, value := range m.savedTimeouts() {
		if settings.number(name) != 0 {
			continue
		}
		c.awaitBacklog(ctx, resumed, backlogWait)
		if err := c.set(ctx, name, value); err != nil {
			return err
		}
	}
	return nil
}

// awaitBacklog waits for the clients that have been waiting since before resumed, which a timeout would disconnect at
// once.
func (c *console) awaitBacklog(ctx context.Context, resumed time.Time, timeout time.Duration) {
	for {
		elapsed := time.Since(resumed)
		pools, _ := c.query(ctx, "SHOW POOLS") // if the pooler is lost, the next command fails too
		waiting := slices.ContainsFunc(pools, func(r row) bool {
			return r.number("maxwait")+r.number("maxwait_us")/1e6 > elapsed.Seconds()
		})
		if !waiting && elapsed >= minBacklogWait || elapsed >= timeout || !wait.Sleep(ctx, idleInterval) {
			return
		}
	}
}
