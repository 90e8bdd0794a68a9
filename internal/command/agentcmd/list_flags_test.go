package agentcmd

import "testing"

func TestHostsFlag_TakesContentOfFile(t *testing.T) {
	for _, text := range []string{"a,b,c", "a, b, c,", "\ufeffa\r\nb\r\nc\r", "\na b\tc"} {
		cmd, _, err := newCommand().Find([]string{"init"})
		if err == nil {
			err = cmd.ParseFlags([]string{"--hosts", text})
		}
		if err != nil {
			t.Fatal(err)
		}
		if got := cmd.Flag("hosts").Value.String(); got != "[a,b,c]" {
			t.Errorf("%q: got %s", text, got)
		}
	}
}
