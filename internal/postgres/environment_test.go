package postgres

import (
	"slices"
	"strings"
	"testing"

	"github.com/pgha/pgha/internal/postgres/proc"
)

// Whoever starts a server with pg_ctl has that variable in archive_command, whatever it is where the agent runs.
func TestTheServersCommandsKnowItsDirectory(t *testing.T) {
	t.Setenv("PGDATA", "/elsewhere")
	n := newNode(t, "n")
	if _, _, env := n.StartArgs(); !slices.Contains(env, "PGDATA="+n.opt.DataDir) || slices.Contains(env, "PGDATA=/elsewhere") {
		t.Errorf("%q", env)
	}
}

func TestNewDatabasesHaveTheLocaleOfTheService(t *testing.T) {
	t.Setenv("LC_ALL", "C.UTF-8")
	n := newNode(t, "n")
	options := []Option{{Name: "encoding", Value: "UTF8"}}
	if err := n.CheckInit(t.Context(), options); err != nil {
		t.Error(err)
	}
	said, _ := n.runner.Run(t.Context(), proc.Cmd{Name: "initdb", Path: n.bin("initdb"), Args: []string{"--pgdata=/"}})
	if locale := localeOf(said); !strings.Contains(locale, "LC_COLLATE: C.UTF-8 ") || !strings.Contains(locale, "LC_MESSAGES: C ") {
		t.Errorf("locale %q of %s", locale, said)
	}

	t.Setenv("LC_ALL", "xx_YY.UTF-8")
	err := n.CheckInit(t.Context(), options)
	if err == nil || !strings.Contains(err.Error(), `LC_ALL="xx_YY.UTF-8"`) || !strings.Contains(err.Error(), "install it") {
		t.Errorf("a locale that is not there: %v", err)
	}
	options = append(options, Option{Name: "locale", Value: "C.UTF-8"})
	if err := n.CheckInit(t.Context(), options); err != nil {
		t.Errorf("the file names one that is there: %v", err)
	}
}
