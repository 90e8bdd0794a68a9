package pooler

import (
	"bufio"
	"encoding/binary"
	"errors"
	"io"
	"sync"

	"github.com/jackc/pgx/v5/pgproto3"
)

const (
	// wireBuffer is the size of a wire's buffers, and so the longest prefix of a message that can be inspected.
	wireBuffer = 64 << 10
	// lengthSize is the size of a message's length field, which includes itself but not the type before it.
	lengthSize = 4
)

// wire is one direction of a connection in PostgreSQL's protocol. It never holds a long message in memory.
type wire struct {
	in *bufio.Reader
	// mu is held while out is used, so that send never splits a message.
	mu  sync.Mutex
	out *bufio.Writer
}

func newWire(from io.Reader, to io.Writer) *wire {
	return &wire{in: bufio.NewReaderSize(from, wireBuffer), out: bufio.NewWriterSize(to, wireBuffer)}
}

// message is the next message of a wire. body is valid until the message is forwarded or skipped.
type message struct {
	kind byte
	body []byte
	// size includes the header. truncated is set if body is only a prefix.
	size      int
	truncated bool
}

// peek waits for the next message without consuming it. typeSize is 1, or 0 for the first message of a client.
func (w *wire) peek(typeSize int) (message, error) {
	header, err := w.await(typeSize + lengthSize)
	if err != nil {
		return message{}, err
	}
	m := message{kind: header[0], size: typeSize + int(int32(binary.BigEndian.Uint32(header[typeSize:])))}
	if m.size < len(header) {
		return m, errors.New("invalid message length")
	}
	data, err := w.await(min(m.size, wireBuffer))
	if err == nil {
		m.body, m.truncated = data[typeSize+lengthSize:], m.size > len(data)
	}
	return m, err
}

// await returns the next n bytes. Before it blocks, it flushes the output.
func (w *wire) await(n int) ([]byte, error) {
	if w.in.Buffered() < n {
		if err := w.flush(); err != nil {
			return nil, err
		}
	}
	return w.in.Peek(n)
}

func (w *wire) forward(m message) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for left := m.size; left > 0; {
		data, err := w.in.Peek(min(left, wireBuffer))
		if err == nil {
			_, err = w.out.Write(data)
		}
		if err != nil {
			return err
		}
		n, _ := w.in.Discard(len(data)) // the bytes are buffered
		left -= n
	}
	return nil
}

func (w *wire) skip(m message) error {
	_, err := w.in.Discard(m.size)
	return err
}

func (w *wire) flush() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.out.Flush()
}

// send writes a message of the relay's own at once. Unlike the other methods, any goroutine may call it.
func (w *wire) send(m pgproto3.Message) error {
	data, err := m.Encode(nil)
	if err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	_, _ = w.out.Write(data) // Flush returns the error
	return w.out.Flush()
}
