package fencer

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"
)

// The protocol: one JSON object per line, each way, on a unix stream socket. The agent's first
// line is a hello. The fencer answers every request with the request's id and sends events
// (without id) between the answers. An agent that has been upgraded talks to the fencer that it found
// running, so either side may know more than the other: unknown fields and events are ignored, an unknown
// operation is answered with ErrUnsupported, and nothing is ever taken away or given another meaning.
const maxLine = 1 << 20

// Operations. Those with the number of an arm are refused if it is not the present one.
const (
	OpHello    = "hello"
	OpState    = "state"
	OpArm      = "arm"
	OpRenew    = "renew"
	OpDisarm   = "disarm"
	OpStart    = "start"
	OpPromote  = "promote"
	OpStop     = "stop"
	OpSignal   = "signal"
	OpKill     = "kill"
	OpPromise  = "promise"
	OpPolicy   = "policy"
	OpAdopt    = "adopt"
	OpShutdown = "shutdown"
)

// Request is a message from the agent to the fencer.
type Request struct {
	ID uint64 `json:"id"`
	Op string `json:"op"`

	Hello          *Hello        `json:"hello,omitempty"`
	Token          *Token        `json:"token,omitempty"`
	Arm            uint64        `json:"epoch,omitempty"`
	LeaderRevision int64         `json:"leader_revision,omitempty"`
	Until          time.Duration `json:"until,omitempty"`
	Start          *StartSpec    `json:"start,omitempty"`
	Mode           StopMode      `json:"mode,omitempty"`
	Signal         int           `json:"signal,omitempty"`
	Policy         Policy        `json:"policy,omitempty"`
	// Successor, of a shutdown: another fencer is to take this one's place.
	Successor bool `json:"successor,omitempty"`
}

// Response answers a request (ID > 0) or carries an event (ID 0).
type Response struct {
	ID    uint64 `json:"id,omitempty"`
	Code  string `json:"code,omitempty"`
	Error string `json:"error,omitempty"`
	State *State `json:"state,omitempty"`
	Pid   int    `json:"pid,omitempty"`
	Event *Event `json:"event,omitempty"`
}

// ReadLine returns the next line without its end. A line longer than maxLine is an error, after
// which the connection is of no use.
func ReadLine(r *bufio.Reader) ([]byte, error) {
	var line []byte
	for {
		part, err := r.ReadSlice('\n')
		if len(line)+len(part) > maxLine {
			return nil, fmt.Errorf("read line: longer than %d bytes", maxLine)
		}
		line = append(line, part...)
		switch {
		case err == nil:
			return bytes.TrimSuffix(line, []byte{'\n'}), nil
		case errors.Is(err, bufio.ErrBufferFull):
		case errors.Is(err, io.EOF) && len(line) > 0:
			return nil, io.ErrUnexpectedEOF
		default:
			return nil, err
		}
	}
}

// DecodeRequest parses and checks one request line: what an operation needs is there. One that this
// fencer does not know has all it needs.
func DecodeRequest(line []byte) (Request, error) {
	var req Request
	if err := json.Unmarshal(line, &req); err != nil {
		return Request{}, fmt.Errorf("decode request: %w", err)
	}
	if req.ID == 0 {
		return Request{}, errors.New("decode request: no id")
	}
	missing := false
	switch req.Op {
	case OpHello:
		missing = req.Hello == nil
	case OpArm:
		missing = req.Token == nil
	case OpStart:
		missing = req.Start == nil || req.Start.Bin == "" || len(req.Start.Args) == 0
	}
	if missing {
		return Request{}, fmt.Errorf("decode request: %s without its argument", req.Op)
	}
	return req, nil
}

// EncodeLine returns v as one line of JSON.
func EncodeLine(v any) ([]byte, error) {
	b, err := json.Marshal(v)
	if err != nil {
		return nil, fmt.Errorf("encode line: %w", err)
	}
	return append(b, '\n'), nil
}

// errorCodes is the table of the errors that cross the socket as themselves.
func errorCodes() []struct {
	code string
	err  error
} {
	return []struct {
		code string
		err  error
	}{
		{"epoch", ErrArm},
		{"past", ErrPast},
		{"running", ErrRunning},
		{"not_running", ErrNotRunning},
		{"orphans", ErrOrphans},
		{"writable", ErrWritable},
		{"busy", ErrBusy},
		{"superseded", ErrSuperseded},
		{"unsupported", ErrUnsupported},
	}
}

func codeOf(err error) string {
	for _, c := range errorCodes() {
		if errors.Is(err, c.err) {
			return c.code
		}
	}
	return "other"
}

// remoteError is an error that came over the socket. It keeps the fencer's words and unwraps to
// the sentinel.
type remoteError struct {
	text     string
	sentinel error
}

func (e *remoteError) Error() string { return e.text }
func (e *remoteError) Unwrap() error { return e.sentinel }

func errorFrom(r Response) error {
	if r.Code == "" {
		return nil
	}
	e := &remoteError{text: r.Error}
	for _, c := range errorCodes() {
		if c.code == r.Code {
			e.sentinel = c.err
		}
	}
	return e
}

// ErrorResponse returns the response that reports err for the request id.
func ErrorResponse(id uint64, err error) Response {
	return Response{ID: id, Code: codeOf(err), Error: err.Error()}
}
