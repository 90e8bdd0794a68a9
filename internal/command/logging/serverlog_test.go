package logging

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

const someServerLog = `2026-12-21 18:00:00.123 UTC [12] LOG:  starting PostgreSQL
2026-12-21 18:00:00.124 UTC [13] FATAL:  the database system is starting up
2026-12-21 18:00:01.000 UTC [14] ERROR:  relation "t" does not exist at character 15
2026-12-21 18:00:01.000 UTC [14] STATEMENT:  select *
	from t
app@shop WARNING:  there is no transaction in progress
sh: 1: archive: not found
`

// Lines written while no agent runs, as after a crash, are forwarded exactly once by the next agent.
func TestFollowServerLog_ResumesAfterRestart(t *testing.T) {
	path := filepath.Join(t.TempDir(), "postgres.log")
	if err := os.WriteFile(path, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	kept, err := os.Open(path) // both readers share this file offset
	if err != nil {
		t.Fatal(err)
	}
	defer kept.Close()
	core, seen := observer.New(zap.DebugLevel)
	half := strings.Index(someServerLog, "2026-12-21 18:00:01.000")
	for _, text := range []string{someServerLog[:half], someServerLog[half:]} {
		appendTo(t, path, text)
		before := seen.Len()
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan struct{})
		go func() {
			defer close(done)
			FollowServerLog(ctx, kept, zap.New(core))
		}()
		for deadline := time.Now().Add(10 * time.Second); seen.Len() == before && time.Now().Before(deadline); {
			<-time.After(time.Millisecond)
		}
		cancel()
		<-done
	}
	var got []string
	for _, e := range seen.All() {
		line := e.Level.String() + " " + e.Message
		if s, ok := e.ContextMap()["statement"]; ok {
			line += " | " + s.(string)
		}
		got = append(got, line)
	}
	want := []string{
		"info starting PostgreSQL",
		"debug the database system is starting up",
		"error relation \"t\" does not exist at character 15 | select *\nfrom t",
		"warn app@shop there is no transaction in progress",
		"info sh: 1: archive: not found",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("-want +got:\n%s", diff)
	}
}

func appendTo(t *testing.T, path, text string) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteString(text); err != nil {
		t.Fatal(err)
	}
}

func TestServerLogParser_RedactsPasswords(t *testing.T) {
	core, seen := observer.New(zap.DebugLevel)
	p := serverLogParser{log: zap.New(core)}
	p.write([]byte(strings.ReplaceAll(`@LOG:  process 14 still waiting for ShareLock on transaction 7 after 1000.1 ms
@STATEMENT:  ALTER ROLE app
	PASSWORD 'LEAK'
@ERROR:  syntax error at or near "LEAK" at character 25
@STATEMENT:  ALTER ROLE app PASSWORD LEAK
@LOG:  duration: 2001.0 ms  statement: CREATE USER app PASSWORD $$LEAK$$
`, "@", "2026-12-21 18:00:01.000 UTC [14] ")))
	p.flush()
	got := fmt.Sprint(seen.AllUntimed())
	if seen.Len() != 3 || strings.Contains(got, "LEAK") || !strings.Contains(got, "ALTER ROLE app PASSWORD") {
		t.Errorf("got %s", got)
	}
}
