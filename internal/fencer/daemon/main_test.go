package daemon

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"testing"

	"github.com/pgha/pgha/internal/postgres/pgtest"
)

// TestMain lets the test binary act as every process in the tests: the fencer, the backup fencer, a fake postmaster and
// its children, an agent and a CPU hog.
func TestMain(m *testing.M) {
	if len(os.Args) < 2 {
		pgtest.Main(m)
		return
	}
	var err error
	switch args := os.Args[2:]; os.Args[1] {
	case "--dir", "--backup":
		_, err = Main(context.Background(), "test", slog.NewJSONHandler(os.Stderr, nil), os.Args[1:])
	case "init":
		err = runTestInit(args)
	case "fake-postmaster":
		err = runFakePostmaster(args)
	case "fake-backend":
		err = runFakeBackend(args)
	case "agent":
		err = runFakeAgent(args)
	case "contained":
		err = runContainerAgent(args)
	case "hog":
		runHog()
	default:
		pgtest.Main(m)
		return
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, os.Args[1]+":", err)
		os.Exit(1)
	}
}

func runHog() {
	for i := 0; ; i++ {
		_ = i
	}
}
