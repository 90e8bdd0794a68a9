package agentcmd

import (
	"bytes"
	"testing"

	"github.com/pgha/pgha/internal/base/pki"
)

func TestCompleteClusterSecret_KeepsTheCAInStep(t *testing.T) {
	data, err := completeClusterSecret(nil)
	if err != nil || len(data["secret"]) < pki.MinSecretLength {
		t.Fatalf("a new Secret gets %q, %v", data, err)
	}
	if again, err := completeClusterSecret(data); err != nil || len(again) > 0 {
		t.Errorf("a complete Secret gets %q, %v", again, err)
	}
	data["secret"] = append(data["secret"], " "+pki.NewSecret()...)
	rotated, err := completeClusterSecret(data)
	if err != nil || !bytes.Equal(rotated["secret"], data["secret"]) || bytes.Count(rotated["ca.crt"], []byte("BEGIN")) != 4 { // members and poolers
		t.Errorf("two secrets get %q, %v", rotated, err)
	}
}
