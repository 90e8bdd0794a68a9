package pooler

import (
	"net"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/pgha/pgha/internal/base/pki"
	"github.com/pgha/pgha/internal/config"
)

// An impostor without TLS could relay the SCRAM exchange to PostgreSQL.
func TestStatus_RequiresCertificateOfPooler(t *testing.T) {
	dir := t.TempDir()
	identity, err := pki.Load(pki.Options{Secret: pki.NewSecret()})
	must(t, err)
	must(t, identity.WriteFiles(dir))
	s := config.Poolers{SSLMode: "verify-ca", CAFile: dir + "/" + pki.BundleFileName}
	list := managerOf(s, startPgBouncer(t, wildcard).Address).Status(t.Context())
	if problems := Problems(list); len(problems) != 1 || !strings.Contains(problems[0].String(), "TLS") ||
		!strings.Contains(problems[0].Remedy, "sslmode") {
		t.Errorf("got %+v", list)
	}
}

func TestConsole_BoundsResponses(t *testing.T) {
	for name, c := range map[string]struct {
		message pgproto3.BackendMessage
		want    string
	}{
		"one large row":   {&pgproto3.DataRow{Values: [][]byte{make([]byte, 2*maxMessage)}}, "body length"},
		"endless rows":    {&pgproto3.DataRow{Values: [][]byte{make([]byte, maxMessage/2)}}, errTooLarge.Error()},
		"many values":     {&pgproto3.DataRow{Values: make([][]byte, 1000)}, errTooLarge.Error()},
		"endless notices": {&pgproto3.NoticeResponse{Message: strings.Repeat("x", 1000)}, errTooLarge.Error()},
	} {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		must(t, err)
		go func() {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			defer conn.Close()
			server := pgproto3.NewBackend(conn, conn)
			_, _ = server.ReceiveStartupMessage()
			server.Send(&pgproto3.AuthenticationOk{})
			server.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
			_ = server.Flush()
			_, _ = server.Receive()
			for server.Send(&pgproto3.RowDescription{}); server.Flush() == nil; {
				server.Send(c.message)
			}
		}()
		impostor := &console{endpoint: endpoint{Address: listener.Addr().String(), User: "x", SSLMode: "disable"}}
		if _, err := impostor.exec(t.Context(), "SHOW CONFIG"); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got error %v, want %q", name, err, c.want)
		}
		impostor.close()
		listener.Close()
	}
}

// The probe of the route must accept the same servers as PgBouncer, or the pooler never becomes ready.
func TestEndpoint_UsesCAOnlyInModesThatVerify(t *testing.T) {
	for mode, verifies := range map[string]bool{"": false, "require": false, "verify-ca": true, "verify-full": true} {
		_, err := endpoint{Address: "127.0.0.1:5432", SSLMode: mode, CAFile: t.TempDir() + "/missing.crt"}.config("postgres")
		if readCA := err != nil; readCA != verifies {
			t.Errorf("mode %q: got error %v", mode, err)
		}
	}
}
