package proc

import (
	"fmt"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

// A remote server reports errors in its configured language.
func TestDiagnose_UsesSQLStateInAnyLanguage(t *testing.T) {
	t.Parallel()
	for code, want := range map[string]FailureKind{
		"28P01": FailurePassword, "28000": FailureNotAllowed, "42501": FailureNotAllowed, "53300": FailureTooManyConnections,
		"53400": FailureSlot, "57P03": FailureNotReady, "XX000": FailureOther,
	} {
		err := fmt.Errorf("source b: %w", &pgconn.PgError{Severity: "FATAL", Code: code, Message: "das geht nicht"})
		if kind, _ := Diagnose(err.Error()); kind != want {
			t.Errorf("%v: %s, want %s", err, kind, want)
		}
	}
}
