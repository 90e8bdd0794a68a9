package repo

import (
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"
)

// A program that the agent starts without package priority inherits its precedence over PostgreSQL.
func TestPrograms_DoNotInheritPriority(t *testing.T) {
	inherits := regexp.MustCompile(`^(agent/standin/|command/agentcmd/etcd\.go)`)
	outsideAgent := regexp.MustCompile(
		`test(/|\.go$)|^(command/(ctlcmd|setup)/|command/agentcmd/proxy|feature/pooler/supervisor)`)
	withholds := regexp.MustCompile(`(priority\.Start|priority\.Run|opts\.Run)\(cmd\)`)
	sources := os.DirFS("../../internal")
	err := fs.WalkDir(sources, ".", func(name string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(name, ".go") || inherits.MatchString(name) || outsideAgent.MatchString(name) {
			return err
		}
		text, err := fs.ReadFile(sources, name)
		if strings.Count(string(text), "exec.Command") > len(withholds.FindAll(text, -1)) {
			t.Errorf("internal/%s must start its programs with priority.Start or priority.Run", name)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}
