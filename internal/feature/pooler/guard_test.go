package pooler

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
)

// exchange passes the messages through a guard in this order. It returns what the guard itself has sent.
func exchange(t *testing.T, messages ...pgproto3.Message) (g *guard, toServer, toPool string) {
	t.Helper()
	var server, pool bytes.Buffer
	g = newGuard(&relay{guarded: true, tracking: newTracking(row{}, 126)}, nil, nil)
	g.requests, g.responses = newWire(nil, &server), newWire(nil, &pool)
	for _, m := range messages {
		data, err := m.Encode(nil)
		must(t, err)
		parsed := message{kind: data[0], body: data[1+lengthSize:], size: len(data)}
		if _, isRequest := m.(pgproto3.FrontendMessage); isRequest {
			g.observeRequest(parsed)
		} else {
			_, err = g.observeResponse(t.Context(), parsed)
			must(t, err)
		}
	}
	return g, server.String(), pool.String()
}

// An early reset would replace the result of a client's request. A missing one would leave the state to the next client.
func TestGuard_ResetsAfterTheLastRequest(t *testing.T) {
	type script = []pgproto3.Message
	idle, failure := &pgproto3.ReadyForQuery{TxStatus: 'I'}, &pgproto3.ErrorResponse{}
	begun, end, sync := &pgproto3.CopyInResponse{}, &pgproto3.CopyDone{}, &pgproto3.Sync{}
	const sql = "COPY pg_temp.t FROM STDIN"
	extended := func(rest ...pgproto3.Message) script {
		return append(script{&pgproto3.Parse{Query: sql}, &pgproto3.Bind{}, &pgproto3.Execute{}, sync}, rest...)
	}
	for name, messages := range map[string]script{
		"simple, the client waits":           {&pgproto3.Query{String: sql}, begun, end},
		"simple, the client does not wait":   {&pgproto3.Query{String: sql}, end, begun},
		"extended, the client waits":         extended(begun, end, sync),
		"extended, the client does not wait": extended(end, sync, begun),
		"invalid data":                       extended(begun, failure, end, sync),
		"the COPY does not begin":            extended(end, sync, failure, idle),
		"a pipelined COMMIT follows":         extended(end, sync, &pgproto3.Query{String: "COMMIT"}, failure, idle, idle),
	} {
		if _, sent, _ := exchange(t, messages...); sent != "" {
			t.Errorf("%s: a reset has begun while a request was outstanding", name)
		}
		if _, sent, _ := exchange(t, append(messages, idle)...); !strings.Contains(sent, resetQuery) {
			t.Errorf("%s: the session was not reset", name)
		}
	}
}

func TestGuard_BoundsItsStatements(t *testing.T) {
	var messages []pgproto3.Message
	var name string
	for i := range 2 * maxStatements {
		name = fmt.Sprint(i, strings.Repeat("x", 10*maxName))
		messages = append(messages, &pgproto3.Parse{Name: name, Query: "SELECT set_config('a.b', 'c', false)"})
	}
	g, sent, _ := exchange(t, append(messages,
		&pgproto3.Bind{PreparedStatement: name}, &pgproto3.Sync{}, &pgproto3.ReadyForQuery{TxStatus: 'I'})...)
	size := 0
	for name := range g.statements {
		size += len(name)
	}
	if size > maxStatements*maxName || !strings.Contains(sent, resetQuery) {
		t.Errorf("the names take %d bytes, and the server has received %q", size, sent)
	}
}

func TestGuard_WarnsOfALostPathOrRole(t *testing.T) {
	idle := &pgproto3.ReadyForQuery{TxStatus: 'I'}
	for _, tc := range []struct {
		reported, query string
		warns           bool
	}{
		{"", "SET search_path TO shop", true},
		{"", "set session role shop", true},
		{"", "SET LOCAL search_path TO shop", false},
		{"", "SET extra_float_digits = 3", false},
		{"", "SET search_path=shop;", false}, // PgBouncer's own
		{"search_path", "SET search_path TO shop", false},
	} {
		_, _, sent := exchange(t, &pgproto3.ParameterStatus{Name: tc.reported}, idle,
			&pgproto3.Query{String: tc.query}, &pgproto3.CommandComplete{CommandTag: []byte("SET")}, idle)
		if strings.Contains(sent, "ALTER ROLE") != tc.warns {
			t.Errorf("%+v: PgBouncer has received %q", tc, sent)
		}
	}
}
