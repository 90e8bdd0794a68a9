package agentcmd

import (
	"errors"
	"os"
	"syscall"
	"testing"

	"github.com/pgha/pgha/internal/config"
)

// A signal arrives during one step, and the next step fails once.
func TestRetryStartup_LosesNoSignal(t *testing.T) {
	for sig, exits := range map[os.Signal]bool{syscall.SIGTERM: true, syscall.SIGHUP: false} {
		sigs := make(chan os.Signal, 4)
		if err := retryStartup(t.Context(), &config.Config{}, sigs, func() error {
			sigs <- sig
			return nil
		}); err != nil {
			t.Fatal(err)
		}
		next := os.ErrPermission
		err := retryStartup(t.Context(), &config.Config{}, sigs, func() (err error) {
			err, next = next, nil
			return err
		})
		if errors.Is(err, exitError(0)) != exits || !exits && len(sigs) != 1 {
			t.Errorf("%s: returned %v with %d signals queued", sig, err, len(sigs))
		}
	}
}
