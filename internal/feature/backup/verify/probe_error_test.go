package verify

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
)

func TestWithoutValues_HidesQuotedRows(t *testing.T) {
	for code, shown := range map[string]bool{"22P02": false, "P0001": false, "42P01": true} {
		got := withoutValues(&pgconn.PgError{Code: code, Message: "quoted"}).Error()
		if strings.Contains(got, "quoted") != shown || !strings.Contains(got, code) {
			t.Errorf("%s: got %s", code, got)
		}
	}
}
