package pooler

import "testing"

// The probe of the route must accept the same servers as PgBouncer, or the pooler never becomes ready.
func TestEndpoint_UsesCAOnlyInModesThatVerify(t *testing.T) {
	for mode, verifies := range map[string]bool{"": false, "require": false, "verify-ca": true, "verify-full": true} {
		_, err := endpoint{Address: "127.0.0.1:5432", SSLMode: mode, CAFile: t.TempDir() + "/missing.crt"}.config("postgres")
		if readCA := err != nil; readCA != verifies {
			t.Errorf("mode %q: got error %v", mode, err)
		}
	}
}
