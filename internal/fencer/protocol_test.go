package fencer

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
)

func TestDecodeRequest_ValidatesArguments(t *testing.T) {
	for _, tt := range []struct{ line, want string }{
		{`{"id":1,"op":"state"}`, ""},
		{`{"id":1,"op":"state","unknown":[1,{}]}`, ""},
		{`{"id":1,"op":"arm","token":{"epoch":1,"until":5}}`, ""},
		{`{"id":1,"op":"start","start":{"bin":"x","args":["x"]}}`, ""},
		{``, "decode request"},
		{`null`, "no id"},
		{`{"op":"state"}`, "no id"},
		{`{"id":1,"op":"future_op","its":["arguments"]}`, ""}, // fails later, with ErrUnsupported
		{`{"id":1,"op":"arm"}`, "missing argument"},
		{`{"id":1,"op":"hello"}`, "missing argument"},
		{`{"id":1,"op":"start","start":{"bin":"x"}}`, "missing argument"},
		{`{"id":-1,"op":"state"}`, "decode request"},
		{`{"id":1,"op":"renew","epoch":-1}`, "decode request"},
		{`{"id":1,"op":"renew","until":1e300}`, "decode request"},
		{`{"id":1,"op":"state"} {}`, "decode request"},
	} {
		_, err := DecodeRequest([]byte(tt.line))
		if got := fmt.Sprint(err); tt.want == "" && err != nil || !strings.Contains(got, tt.want) {
			t.Errorf("%s: got %v, want %q", tt.line, err, tt.want)
		}
	}
}

func TestErrorResponse_PreservesSentinels(t *testing.T) {
	for _, c := range errorCodes() {
		sent := ErrorResponse(1, fmt.Errorf("context: %w", c.err))
		line, err := EncodeLine(sent)
		must(t, err)
		var got Response
		must(t, json.Unmarshal(line, &got))
		if err := errorFrom(got); !errors.Is(err, c.err) || err.Error() != "context: "+c.err.Error() {
			t.Errorf("%v became %v", c.err, err)
		}
	}
	if err := errorFrom(ErrorResponse(1, errors.New("else"))); err == nil || err.Error() != "else" {
		t.Errorf("unexpected %v", err)
	}
}

func FuzzDecodeRequest(f *testing.F) {
	f.Add([]byte(`{"id":1,"op":"arm","token":{"epoch":1,"lease":2,"leader_revision":3,"until":4}}`))
	f.Add([]byte(`{"id":2,"op":"start","start":{"bin":"/x","args":["x"],"env":["A=b"],"primary":true,"epoch":1}}`))
	f.Add([]byte(`{"id":3,"op":"hello","hello":{"name":"a","started":1}}`))
	f.Fuzz(func(t *testing.T, line []byte) {
		req, err := DecodeRequest(line)
		if err != nil {
			return
		}
		again, err := EncodeLine(req)
		must(t, err)
		req2, err := DecodeRequest(bytes.TrimSuffix(again, []byte{'\n'}))
		if err != nil || req2.ID != req.ID || req2.Op != req.Op {
			t.Fatalf("%q does not round-trip: %v", line, err)
		}
		switch {
		case req.Op == OpArm && req.Token == nil, req.Op == OpHello && req.Hello == nil,
			req.Op == OpStart && (req.Start == nil || len(req.Start.Args) == 0):
			t.Fatalf("accepted without argument: %q", line)
		}
	})
}

func FuzzReadLine(f *testing.F) {
	f.Add([]byte("a\nb\n\nc"))
	f.Add(bytes.Repeat([]byte{'x'}, 5000))
	f.Fuzz(func(t *testing.T, stream []byte) {
		r := bufio.NewReaderSize(bytes.NewReader(stream), 16)
		var joined []byte
		for {
			line, err := ReadLine(r)
			if err != nil {
				if rest := stream[len(joined):]; len(rest) > 0 != errors.Is(err, io.ErrUnexpectedEOF) {
					t.Fatalf("%v with %q left", err, rest)
				}
				return
			}
			if bytes.IndexByte(line, '\n') >= 0 {
				t.Fatalf("line %q", line)
			}
			joined = append(append(joined, line...), '\n')
			if !bytes.HasPrefix(stream, joined) {
				t.Fatalf("%q is not a prefix of %q", joined, stream)
			}
		}
	})
}

func TestReadLine_RejectsLongLine(t *testing.T) {
	r := bufio.NewReader(bytes.NewReader(bytes.Repeat([]byte{'x'}, maxLine+2)))
	if _, err := ReadLine(r); err == nil || errors.Is(err, io.EOF) {
		t.Errorf("got %v", err)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
