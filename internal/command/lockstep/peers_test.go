package lockstep

import (
	"net"
	"net/http"
	"testing"

	"github.com/pgha/pgha/internal/base/pki"
)

func TestPeers_OnlyTheSameSecretReadsTheStatus(t *testing.T) {
	free, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	port := free.Addr().(*net.TCPAddr).Port
	free.Close()
	peers := func(secret string) *Peers[Progress] {
		identity, err := pki.Load(pki.Options{Secret: secret})
		if err != nil {
			t.Fatal(err)
		}
		return NewPeers[Progress](identity, port)
	}
	secret := pki.NewSecret()
	stop, err := peers(secret).Serve(t.Context(), "127.0.0.1", func() Progress { return Progress{Goal: Migrate, Done: 4} })
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	if got, err := peers(secret).Get(t.Context(), "127.0.0.1"); err != nil || got.Done != 4 {
		t.Errorf("a member got %v, %v", got, err)
	}
	stranger := peers(pki.NewSecret())
	stranger.client.Transport.(*http.Transport).TLSClientConfig.InsecureSkipVerify = true
	if got, err := stranger.Get(t.Context(), "127.0.0.1"); err == nil {
		t.Errorf("a host with another secret got %v", got)
	}
}
