// Package textfile reads the files that users write, so that the editor that saved them makes no difference.
package textfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// MaxSize is the size limit of a file in bytes.
const MaxSize = 16 << 20

// ErrTooLarge is returned for input of more than MaxSize bytes.
var ErrTooLarge = fmt.Errorf("it is larger than the limit of %d MiB", MaxSize>>20)

// ReadFile is like Read for the file at path. Its errors have the type *fs.PathError.
func ReadFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }() // it is only read
	text, err := Read(f)
	if errors.Is(err, ErrTooLarge) {
		err = &fs.PathError{Op: "read", Path: path, Err: err}
	}
	return text, err
}

// Read returns all input as Decode does, or ErrTooLarge.
func Read(r io.Reader) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(r, MaxSize+1))
	if err != nil {
		return nil, err
	}
	if len(data) > MaxSize {
		return nil, ErrTooLarge
	}
	return Decode(data), nil
}

// Decode removes a byte order mark, converts UTF-16 that has one to UTF-8, and replaces CRLF by LF. All other bytes are
// unchanged, even if they are not valid UTF-8, because a replacement character would alter a secret.
func Decode(data []byte) []byte {
	text, _ := io.ReadAll(NewReader(bytes.NewReader(data))) // the decoders accept any input
	return bytes.ReplaceAll(text, []byte("\r\n"), []byte("\n"))
}

// NewReader is like Decode for a stream, but keeps the line endings. It waits for three bytes, so it does not suit a
// terminal.
func NewReader(r io.Reader) io.Reader {
	return transform.NewReader(r, unicode.BOMOverride(transform.Nop))
}
