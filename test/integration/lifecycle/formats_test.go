//go:build integration

package lifecycle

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
	"github.com/pgha/pgha/test/integration/harness"
)

func TestFormats_NewerDataIsRefused(t *testing.T) {
	t.Parallel()
	s := harness.New(t, cluster.Options{})
	current, newer := storedformat.Current.String(), (storedformat.Current + 1).String()
	refusal := "has format " + newer + " and needs a newer version of pgha"
	file := func(m *cluster.Member) string { return filepath.Join(m.StateDir(), storedformat.File) }
	s.Must(s.WaitFor(s.Ctx, harness.ShortTimeout, "the numbers of the formats", func(ctx context.Context) (bool, string) {
		for _, m := range s.Members {
			if text, err := os.ReadFile(file(m)); string(text) != current+"\n" {
				return false, fmt.Sprintf("%s has %q, %v", m.Name, text, err)
			}
		}
		value, err := s.Get(ctx, dcs.KeyFormat)
		return value == current, fmt.Sprintf("the store has %q, %v", value, err)
	}))
	s.Step("in the store", func(s *harness.Scenario) {
		primary, w := s.WaitStable(), s.NewWriter(cluster.WriterOptions{})
		fault := cluster.Mono()
		s.Must(s.Put(s.Ctx, dcs.KeyFormat, newer))
		s.CtlFails(refusal, "switchover", "--force")
		for _, m := range s.Others(primary) {
			s.Must(s.WaitLog(s.Ctx, m, harness.ShortTimeout, refusal))
			s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, m.Name+" to leave the store", func(ctx context.Context) (bool, string) {
				values, err := s.Values(ctx)
				_, registered := values[dcs.MemberKey(m.Name)]
				return len(values[dcs.KeyLeader]) > 0 && !registered, fmt.Sprint(len(values), " keys, ", err)
			}))
		}
		s.Must(w.WaitAcks(s.Ctx, 200, harness.ShortTimeout))
		if value, err := s.Get(s.Ctx, dcs.KeyFormat); value != newer {
			s.Errorf("the number was changed to %q, %v", value, err)
		}
		s.Must(s.Put(s.Ctx, dcs.KeyFormat, current))
		s.WaitStable()
		s.CheckSameServer(w, fault)
		s.CheckNoFailedWrites(w)
		s.CheckLedger(harness.NoLoss, fault, w, nil)
	})
	s.Step("in a state directory", func(s *harness.Scenario) {
		m := s.Others(s.WaitStable())[0]
		s.Must(m.Stop(s.Ctx))
		s.Must(os.WriteFile(file(m), []byte(newer), 0o600))
		s.Must(m.Start())
		s.Must(s.WaitLog(s.Ctx, m, harness.ShortTimeout, refusal))
		// The error is published once the key of the previous agent has expired.
		s.Must(s.WaitFor(s.Ctx, harness.RecoveryTimeout, "the error in the member key", func(ctx context.Context) (bool, string) {
			value, err := s.Get(ctx, dcs.MemberKey(m.Name))
			return strings.Contains(value, refusal), fmt.Sprint(value, err)
		}))
		s.WaitOutput(refusal, "list")
		s.Log(s.CtlSucceeds("list"))
		if text, err := os.ReadFile(file(m)); string(text) != newer || m.PostmasterPID() != 0 {
			s.Errorf("the member has started: its file has %q, %v", text, err)
		}
		s.Must(os.WriteFile(file(m), []byte(current), 0o600))
		s.WaitStable()
	})
}
