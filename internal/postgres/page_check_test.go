package postgres

import "testing"

func TestInvalidPageAtStart_IgnoresImitations(t *testing.T) {
	const page = "invalid page in block 1 of relation base/5/16384"
	for log, want := range map[string]string{
		"[7] FATAL:  " + page:                            page,
		`x,7,FATAL,XX001,"` + page + `",,`:               page,
		"[7] LOG:  " + page:                              "",
		"[7] LOG:  [1] FATAL:  " + page:                  "",
		"[7] LOG:  x\n\t[1] FATAL:  " + page:             "",
		"[7] FATAL:  " + page + "\nLOG:  could not bind": "",
	} {
		if got := InvalidPageAtStart(startFailure(log, "")); got != want {
			t.Errorf("%q: got %q, want %q", log, got, want)
		}
	}
}
