package main

import (
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/pgha/pgha/internal/feature/backup/dump"
	"github.com/pgha/pgha/internal/feature/backup/dump/dumptest"
	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// BenchmarkDump alternates between a dump to a directory and `pg_dump | gzip`, at two sizes that differ by a factor of
// eight. It reports the median ratio of their durations, and the peak memory of pgha-dump. Run it on an idle machine.
func BenchmarkDump(b *testing.B) {
	for _, rows := range []int{500_000, 4_000_000} {
		b.Run(fmt.Sprint("rows=", rows), func(b *testing.B) {
			dir := b.TempDir()
			f := dumptest.New(b, program(b), "file://"+dir+"/dumps")
			f.SQL(b, "postgres", `CREATE TABLE orders AS SELECT i AS id, md5(i::text) AS token, i % 977 AS customer,
				timestamp '2026-01-01' + i * interval '1 s' AS at, repeat('item ' || i % 89 || ' ', 6) AS note
				FROM generate_series(1, `+strconv.Itoa(rows)+`) i; VACUUM FREEZE orders`)
			// The wrapper records the process ID.
			wrapper := fmt.Sprintf("#!/bin/sh\necho $$ >%s/pid\nexec %s \"$@\"\n", dir, f.Client.Program)
			f.Client.Program = dir + "/wrapper"
			if err := pgtest.WriteProgram(f.Client.Program, []byte(wrapper)); err != nil {
				b.Fatal(err)
			}
			var ratios []float64
			var result dump.Result
			var peak int
			for b.Loop() {
				start := time.Now()
				if out, err := f.Shell(b, `pg_dump | gzip >"$1"; sync "$1"`, dir+"/plain.gz"); err != nil {
					b.Fatal(err, out)
				}
				baseline := time.Since(start)
				var err error
				result, err = f.Client.Dump(b.Context(), f.Source, f.To, 1, func(dump.Progress) {
					peak = max(peak, peakKilobytes(dir+"/pid"))
				})
				if err != nil {
					b.Fatal(err)
				}
				ratios = append(ratios, (time.Since(start)-baseline).Seconds()/baseline.Seconds())
			}
			plain, err := os.Stat(dir + "/plain.gz")
			if err != nil || peak == 0 {
				b.Fatalf("%v, peak memory %d", err, peak)
			}
			slices.Sort(ratios)
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(ratios[len(ratios)/2], "time-ratio")
			b.ReportMetric(float64(result.Bytes)/float64(plain.Size()), "size-ratio")
			b.ReportMetric(float64(result.SQLBytes)/(1<<20), "SQL-MiB")
			b.ReportMetric(float64(peak)/1024, "peak-MiB")
		})
	}
}

// peakKilobytes returns the peak resident memory of a process so far, or zero if it has exited.
func peakKilobytes(pidFile string) (peak int) {
	pid, _ := os.ReadFile(pidFile)
	status, _ := os.ReadFile("/proc/" + strings.TrimSpace(string(pid)) + "/status")
	_, rest, _ := strings.Cut(string(status), "VmHWM:")
	_, _ = fmt.Sscan(rest, &peak)
	return peak
}
