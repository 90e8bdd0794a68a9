package postgres

import (
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/proc"
)

// As with pg_ctl, archive_command must see the server's PGDATA, regardless of the agent's environment.
func TestStartArgs_SetsPGDATA(t *testing.T) {
	t.Setenv("PGDATA", "/elsewhere")
	n := newNode(t, "n")
	if _, _, env := n.Config.StartArgs(); !slices.Contains(env, "PGDATA="+n.opt.DataDir) ||
		slices.Contains(env, "PGDATA=/elsewhere") {
		t.Errorf("%q", env)
	}
}

func TestCheckInit_UsesAgentLocale(t *testing.T) {
	t.Setenv("LC_ALL", "C.UTF-8")
	n := newNode(t, "n")
	options := []Option{{Name: "encoding", Value: "UTF8"}}
	if err := n.Bootstrap.CheckInit(t.Context(), options, 0); err != nil {
		t.Error(err)
	}
	logged, _ := n.runner.Run(t.Context(), proc.Cmd{Name: "initdb", Path: n.bin("initdb"), Args: []string{"--pgdata=/"}})
	if locale := localeOf(logged); !strings.Contains(locale, "COLLATE: C.UTF-8 ") ||
		!strings.Contains(locale, "MESSAGES: C ") {
		t.Errorf("locale %q of %s", locale, logged)
	}

	t.Setenv("LC_ALL", "xx_YY.UTF-8")
	err := n.Bootstrap.CheckInit(t.Context(), options, 0)
	if err == nil || !strings.Contains(err.Error(), `LC_ALL="xx_YY.UTF-8"`) ||
		!strings.Contains(err.Error(), "install it") {
		t.Errorf("missing locale: %v", err)
	}
	options = append(options, Option{Name: "locale", Value: "C.UTF-8"})
	if err := n.Bootstrap.CheckInit(t.Context(), options, 0); err != nil {
		t.Errorf("with an installed locale in the options: %v", err)
	}
}

func TestCheckInit_RequiresDeclaredVersion(t *testing.T) {
	n := newNode(t, "n")
	major, err := n.programMajor(t.Context(), "initdb")
	if err != nil {
		t.Fatal(err)
	}
	for _, declared := range []int{major - 1, major, major + 1} {
		err := n.Bootstrap.CheckInit(t.Context(), []Option{{Name: "locale", Value: "C"}}, declared)
		if (err == nil) != (declared == major) || err != nil && !strings.Contains(err.Error(), "pgha.postgres_version") {
			t.Errorf("version %d declared with initdb %d: got %v", declared, major, err)
		}
	}
}
