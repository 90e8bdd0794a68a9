//go:build integration

package integration

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/base/storedformat"
	"github.com/pgha/pgha/internal/dcs"
	"github.com/pgha/pgha/test/cluster"
)

func TestFormats_NewerDataIsRefused(t *testing.T) {
	t.Parallel()
	s := newScenario(t, cluster.Options{})
	current, newer := storedformat.Current.String(), (storedformat.Current + 1).String()
	refusal := "has format " + newer + " and needs a newer version of pgha"
	file := func(m *cluster.Member) string { return filepath.Join(m.StateDir(), storedformat.File) }
	s.must(s.WaitFor(s.ctx, shortTimeout, "the numbers of the formats", func(ctx context.Context) (bool, string) {
		for _, m := range s.Members {
			if text, err := os.ReadFile(file(m)); string(text) != current+"\n" {
				return false, fmt.Sprintf("%s has %q, %v", m.Name, text, err)
			}
		}
		value, err := s.Get(ctx, dcs.KeyFormat)
		return value == current, fmt.Sprintf("the store has %q, %v", value, err)
	}))
	s.step("in the store", func(s *scenario) {
		primary, w := s.waitStable(), s.startWriter(cluster.WriterOptions{})
		fault := cluster.Mono()
		s.must(s.Put(s.ctx, dcs.KeyFormat, newer))
		s.ctlFails(refusal, "switchover", "--force")
		for _, m := range s.Others(primary) {
			s.must(s.WaitLog(s.ctx, m, shortTimeout, refusal))
			s.must(s.WaitFor(s.ctx, recoveryTimeout, m.Name+" to leave the store", func(ctx context.Context) (bool, string) {
				values, err := s.Values(ctx)
				_, registered := values[dcs.MemberKey(m.Name)]
				return len(values[dcs.KeyLeader]) > 0 && !registered, fmt.Sprint(len(values), " keys, ", err)
			}))
		}
		s.must(w.WaitAcks(s.ctx, 200, shortTimeout))
		if value, err := s.Get(s.ctx, dcs.KeyFormat); value != newer {
			s.Errorf("the number was changed to %q, %v", value, err)
		}
		s.must(s.Put(s.ctx, dcs.KeyFormat, current))
		s.waitStable()
		s.checkSameServer(w, fault)
		s.checkNoFailedWrites(w)
		s.verify(noLoss, fault, w, nil)
	})
	s.step("in a state directory", func(s *scenario) {
		m := s.Others(s.waitStable())[0]
		s.must(m.Stop(s.ctx))
		s.must(os.WriteFile(file(m), []byte(newer), 0o600))
		s.must(m.Start())
		s.must(s.WaitLog(s.ctx, m, shortTimeout, refusal))
		// The error is published once the key of the previous agent has expired.
		s.must(s.WaitFor(s.ctx, recoveryTimeout, "the error in the member key", func(ctx context.Context) (bool, string) {
			value, err := s.Get(ctx, dcs.MemberKey(m.Name))
			return strings.Contains(value, refusal), fmt.Sprint(value, err)
		}))
		s.waitOutput(refusal, "list")
		s.Log(s.ctlSucceeds("list"))
		if text, err := os.ReadFile(file(m)); string(text) != newer || m.PostmasterPID() != 0 {
			s.Errorf("the member has started: its file has %q, %v", text, err)
		}
		s.must(os.WriteFile(file(m), []byte(current), 0o600))
		s.waitStable()
	})
}
