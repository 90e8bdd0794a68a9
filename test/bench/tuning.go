package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"time"

	"github.com/pgha/pgha/test/cluster"
)

// tuningRounds is odd, so that the median is one of the measurements.
const tuningRounds = 3

// startForTuning starts the cluster of init with pgbench's tables. Unless tuned, it has PostgreSQL's stock settings.
func startForTuning(ctx context.Context, o options, tuned bool) (*bench, error) {
	c, err := cluster.Start(ctx, cluster.Options{Scope: "bench", Config: func(_ string, config map[string]any) {
		parameters := cluster.RemoveLimits(config)
		if !tuned {
			delete(parameters, "wal_level")
			delete(parameters, "max_connections")
			delete(cluster.Section(config, "bootstrap", "dcs", "pgha"), "tune")
		}
	}})
	if err != nil {
		return nil, err
	}
	b := &bench{c: c, o: o, tls: true, setup: setup{mode: cluster.Quorum}}
	err = b.prepare(ctx)
	if err == nil {
		_, err = b.pgbench("--initialize", "--quiet", "--init-steps=dtGvp", "--scale="+strconv.Itoa(o.scale))
	}
	if err == nil {
		err = b.settle(ctx)
	}
	return b, err
}

func (b *bench) pgbench(args ...string) (string, error) {
	return b.c.Run(filepath.Join(b.c.Options.PostgresBin, "pgbench"), append(args, b.c.DirectDSN())...)
}

// throughput returns the transactions per second of a built-in script of pgbench.
func (b *bench) throughput(script string, span time.Duration) (float64, error) {
	out, err := b.pgbench("--no-vacuum", "--builtin="+script, "--protocol=prepared", "--client=8",
		"--jobs="+strconv.Itoa(min(8, runtime.NumCPU())), fmt.Sprintf("--time=%.0f", span.Seconds()))
	tps := regexp.MustCompile(`tps = ([\d.]+)`).FindStringSubmatch(out)
	if err != nil || tps == nil {
		return 0, errors.Join(err, fmt.Errorf("pgbench reported no result: %s", out))
	}
	return strconv.ParseFloat(tps[1], 64)
}

// compareTuning measures pgbench with stock settings and with those of init. The runs alternate, so that both clusters
// see the same load on the machine.
func compareTuning(ctx context.Context, o options) (err error) {
	var both []*bench
	for _, tuned := range []bool{false, true} {
		b, startErr := startForTuning(ctx, o, tuned)
		if b != nil {
			defer func() { err = errors.Join(err, b.c.Close()) }()
		}
		if startErr != nil {
			return startErr
		}
		settings, err := b.c.Members[0].SQL(ctx, "SELECT string_agg(name || '=' || current_setting(name), ' ') FROM "+
			"unnest(ARRAY['shared_buffers', 'max_wal_size', 'wal_level', 'shared_preload_libraries']) name")
		if err != nil {
			return err
		}
		fmt.Printf("tuned=%t: %s\n", tuned, settings)
		both = append(both, b)
	}
	fmt.Printf("scale %d, 8 clients, medians of %d runs of %s\n", o.scale, tuningRounds, o.span)
	fmt.Printf("%-12s %10s %10s %6s  %s\n", "script", "stock tps", "tuned tps", "ratio", "range of ratios")
	for _, script := range []string{"select-only", "tpcb-like"} {
		var tps [2][]float64
		var ratios []float64
		for round := range tuningRounds + 1 { // the first fills the caches
			for n := range both {
				i := (round + n) % len(both)
				measured, err := both[i].throughput(script, o.span)
				if err != nil {
					return err
				}
				tps[i] = append(tps[i], measured)
			}
			ratios = append(ratios, tps[1][round]/tps[0][round])
		}
		middle := func(all []float64) float64 { return slices.Sorted(slices.Values(all[1:]))[tuningRounds/2] }
		fmt.Printf("%-12s %10.0f %10.0f %6.2f  %.2f to %.2f\n", script, middle(tps[0]), middle(tps[1]), middle(ratios),
			slices.Min(ratios[1:]), slices.Max(ratios[1:]))
	}
	return nil
}
