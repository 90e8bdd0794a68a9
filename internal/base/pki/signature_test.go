package pki

import (
	"testing"
	"time"
)

func TestSignedByMember_ChecksCertificateAtGivenTime(t *testing.T) {
	i, err := Load(Options{Secret: NewSecret()})
	if err != nil {
		t.Fatal(err)
	}
	message := []byte("message")
	chain, signature, err := i.Sign(message)
	if err != nil || !i.SignedByMember(message, chain, signature, time.Now()) {
		t.Fatalf("the own signature is invalid: %v", err)
	}
	if i.SignedByMember(message, chain, signature, time.Now().Add(2*lifetime)) {
		t.Error("accepted a signature from after the certificate's expiry")
	}
	for _, invalid := range [][][]byte{nil, {nil}, {[]byte("text")}} {
		if i.SignedByMember(message, invalid, signature, time.Now()) {
			t.Errorf("accepted the chain %q", invalid)
		}
	}
}
