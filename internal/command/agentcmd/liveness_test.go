package agentcmd

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestExtendStopTimeout_OnlyWhileAdvancing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		start, last, state := time.Now(), time.Duration(0), ""
		extendStopTimeout(ctx, func() time.Duration { return min(time.Since(start), 20*time.Minute) },
			func(s string) { last, state = time.Since(start), s })
		if last != 20*time.Minute || state != "EXTEND_TIMEOUT_USEC=180000000" {
			t.Errorf("the last notification was %q after %s", state, last)
		}
	})
}
