package postgres

import (
	"os"
	"slices"
	"time"

	"github.com/pgha/pgha/internal/base/pgstate"
	"github.com/pgha/pgha/internal/base/problem"
	"github.com/pgha/pgha/internal/postgres/wal"
)

// untilFull estimates when the WAL volume is full if the waiting files keep accumulating at their rate so far. It
// returns false while fewer than two segments wait.
func (ar *Archive) untilFull(waiting []string, size pgstate.LSN) (time.Duration, bool) {
	segments := slices.DeleteFunc(slices.Clone(waiting), func(name string) bool {
		_, _, ok := wal.ParseFileName(name, size)
		return !ok
	})
	if len(segments) < 2 {
		return 0, false
	}
	// The segment, unlike its status file, has the time of its completion on a promoted standby too.
	oldest, err := os.Stat(ar.Data.Path("pg_wal", segments[0]))
	space, _, unknown := ar.Data.WALSpace()
	if err != nil || unknown != nil {
		return 0, false
	}
	_, last, _ := wal.ParseFileName(segments[len(segments)-1], size)
	headroom := space.FullAt - min((last+1)*size, space.FullAt)
	perSegment := max(time.Since(oldest.ModTime()), time.Second).Seconds() / float64(len(segments)-1)
	const longest = 10 * 365 * 24 * time.Hour
	return time.Duration(min(perSegment*float64(headroom/size), longest.Seconds())) * time.Second, true
}

// withForecast adds the time until the volume is full. The summary has few distinct values, because every new one is
// logged and published.
func withForecast(p problem.Problem, left time.Duration) problem.Problem {
	const day = 24 * time.Hour
	when := "in more than 30 days"
	for _, step := range []struct {
		limit time.Duration
		text  string
	}{
		{30 * day, "30 days"},
		{7 * day, "7 days"},
		{3 * day, "3 days"},
		{day, "24 hours"},
		{8 * time.Hour, "8 hours"},
		{3 * time.Hour, "3 hours"},
		{time.Hour, "an hour"},
		{20 * time.Minute, "20 minutes"},
		{5 * time.Minute, "5 minutes"},
	} {
		if left <= step.limit {
			when = "within " + step.text
		}
	}
	p.Summary += "; at this rate, the volume is full and PostgreSQL stops " + when
	return p.WithField("seconds_until_full", left.Seconds())
}
