package postgres

import (
	"strings"
	"testing"
)

func TestArchiveFailure_IncludesToolOutput(t *testing.T) {
	const (
		failed = "2026-01-05 10:13:41.279 UTC [103] LOG:  archive command failed with exit code 1\n" +
			"2026-01-05 10:13:41.279 UTC [103] DETAIL:  The failed archive command was: push --key=hunter2\n"
		other  = "2026-01-05 10:13:41.000 UTC [104] LOG:  statement: SELECT 'private',\n\t'row'\n"
		prefix = "it failed with exit code 1"
	)
	for name, tc := range map[string]struct{ log, want string }{
		"pgBackRest": {
			other + "ERROR: [103]: no valid repository:\n       repo1: [13] Permission denied\n       HINT: has a stanza-create been performed?\n" + failed,
			prefix + ": ERROR: [103]: no valid repository: repo1: [13] Permission denied",
		},
		"WAL-G, without its time stamps": {
			"INFO: 2026/01/05 10:13:41.123456 Uploading\nERROR: 2026/01/05 10:13:41.223456 AccessDenied\n" + failed,
			prefix + ": ERROR: AccessDenied",
		},
		"a busy log":             {"cp: No space left\n" + other + failed + other, prefix + ": cp: No space left"},
		"only the last attempt":  {"old error\n" + failed + failed, prefix},
		"translated server logs": {"cp: Fehler\n2026-01-05 [1] LOG:  Archivbefehl ist fehlgeschlagen\n", "cp: Fehler"},
		"secrets": {
			"GET https://me:hunter2@host/x?sig=hunter2 --repo1-cipher-pass=hunter2\n" + failed,
			prefix + ": GET https://me:***@host/x?sig=*** --repo1-cipher-pass=***",
		},
	} {
		if got := archiveFailure(tc.log); got != tc.want {
			t.Errorf("%s:\n got %s\nwant %s", name, got, tc.want)
		}
	}
	long := archiveOutput("could not " + strings.Repeat("x", 5000) + " Permission denied\n" + failed)
	if len(long) > 2*maxToolOutput || !strings.HasPrefix(long, "could not") || !strings.HasSuffix(long, "denied") {
		t.Errorf("long output became %q", long)
	}
}
