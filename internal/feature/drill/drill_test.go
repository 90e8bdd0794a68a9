package drill

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/pgha/pgha/internal/admin"
	"github.com/pgha/pgha/internal/base/errhint"
)

func TestResult_MeasuresOutageAndLoss(t *testing.T) {
	start := time.Now()
	at := func(ms int) time.Time { return start.Add(time.Duration(ms) * time.Millisecond) }
	// The slow write before the fault is no outage. Row 4 failed but was committed, and row 3 was lost.
	log := writeLog{fault: at(2005), acks: []ack{{1, at(0)}, {2, at(2000)}, {3, at(2010)}, {6, at(2760)}, {7, at(2770)}}}
	log.fail(io.ErrUnexpectedEOF, false)
	for range 2 {
		log.fail(fmt.Errorf("connect: %w", &pgconn.PgError{Code: "57P03", Message: "starting up"}), true)
	}
	r := log.result(map[int64]bool{1: true, 2: true, 4: true, 6: true, 7: true})
	want := []Cause{{"connection lost", 1}, {"starting up (SQLSTATE 57P03)", 2}}
	if r.OutageSeconds != 0.75 || r.Lost != 1 || r.Acknowledged != 5 || r.Errors != 3 || !slices.Equal(r.Causes, want) {
		t.Errorf("got %+v", r)
	}
}

func TestResult_Err(t *testing.T) {
	for want, r := range map[string]Result{
		"<nil>":                 {OutageSeconds: 9, Errors: 3},
		"1 of 5 acknowledged":   {Lost: 1, Acknowledged: 5},
		"exceeds --limit 0.25s": {OutageSeconds: 0.251, LimitSeconds: 0.25},
	} {
		if got := fmt.Sprint(r.Err()); !strings.Contains(got, want) {
			t.Errorf("%+v: got %q, want %q", r, got, want)
		}
	}
	if err := (Result{OutageSeconds: 1, LimitSeconds: 1}).Err(); err != nil {
		t.Errorf("an outage at the limit: %v", err)
	}
}

func TestOptions_RejectBadInput(t *testing.T) {
	for want, o := range map[string]Options{
		`--kind "reboot"`: {Kind: "reboot", Timeout: time.Minute},
		"--limit -1s":     {Kind: Crash, Limit: -time.Second, Timeout: time.Minute},
		"--timeout 1s":    {Kind: Crash, Limit: time.Second, Timeout: time.Second},
		"--through":       {Kind: Crash, Timeout: time.Minute, Through: "host=db password = hunter2 port=x"},
	} {
		err := o.Validate()
		if _, ok := errors.AsType[*admin.InvalidRequestError](err); !ok || !strings.Contains(err.Error(), want) ||
			errhint.Of(err) == "" || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("got %v, want an error about %s with a hint and no password", err, want)
		}
	}
}
