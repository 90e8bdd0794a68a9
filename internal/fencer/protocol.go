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

// The protocol is one JSON object per line in each direction, on a Unix stream socket. The agent's first request is a
// hello. Each response carries the ID of its request, and events, which have no ID, are sent between responses. An
// upgraded agent connects to the fencer that is already running, so either side may be newer. Unknown fields and events
// are ignored, an unknown operation fails with ErrUnsupported, and no name is ever redefined.
const maxLine = 1 << 20

// Operations. A request that carries an arm number is rejected unless that arm is the current one.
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
	// OpEndHold makes a fencer of v0.1.0 stop holding back cancel requests and new connections. Later ones hold none,
	// and do not support it.
	OpEndHold = "hold"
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
	// Successor makes OpShutdown start a replacement fencer first.
	Successor bool `json:"successor,omitempty"`
}

// Response is the result of a request (ID > 0) or an event (ID 0).
type Response struct {
	ID    uint64 `json:"id,omitempty"`
	Code  string `json:"code,omitempty"`
	Error string `json:"error,omitempty"`
	State *State `json:"state,omitempty"`
	Pid   int    `json:"pid,omitempty"`
	Event *Event `json:"event,omitempty"`
}

// ReadLine returns the next line without its newline. A line longer than maxLine is an error and leaves the connection
// unusable.
func ReadLine(r *bufio.Reader) ([]byte, error) {
	var line []byte
	for {
		part, err := r.ReadSlice('\n')
		if len(line)+len(part) > maxLine {
			return nil, fmt.Errorf("could not read line: longer than %d bytes", maxLine)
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

// DecodeRequest parses one request line and checks that the operation's arguments are present. It accepts unknown
// operations.
func DecodeRequest(line []byte) (Request, error) {
	var req Request
	if err := json.Unmarshal(line, &req); err != nil {
		return Request{}, fmt.Errorf("could not decode request: %w", err)
	}
	if req.ID == 0 {
		return Request{}, errors.New("could not decode request: no id")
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
		return Request{}, fmt.Errorf("could not decode request: missing argument for %s", req.Op)
	}
	return req, nil
}

// EncodeLine returns v as one line of JSON.
func EncodeLine(v any) ([]byte, error) {
	b, err := json.Marshal(v)
	if err != nil {
		return nil, fmt.Errorf("could not encode message: %w", err)
	}
	return append(b, '\n'), nil
}

// errorCodes lists the sentinel errors that keep their identity across the socket.
func errorCodes() []struct {
	code string
	err  error
} {
	return []struct {
		code string
		err  error
	}{
		{"epoch", ErrArmMismatch},
		{"past", ErrDeadlinePassed},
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

// remoteError is an error received from the fencer. It keeps the original text and unwraps to the sentinel.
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
