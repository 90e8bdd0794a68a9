package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
)

const (
	// maxLogSize is the size in bytes above which a log is copied to a file with the suffix .1 and truncated. The logs
	// share the data volume and must not fill it.
	maxLogSize = 64 << 20
)

// rotateLog limits the size of the logs of PostgreSQL, the fencer and the embedded etcd.
func (s *Server) rotateLog(context.Context) error {
	state := s.pg.Options().StateDir
	return errors.Join(
		rotate(logFile(s.pg.Options()), maxLogSize),
		rotate(filepath.Join(state, "fencer.log"), maxLogSize),
		rotate(filepath.Join(state, "etcd.log"), maxLogSize),
	)
}

// rotate saves the end of a file that is too large and truncates it, because the writer keeps it open. Lines written in
// between are lost.
func rotate(path string, limit int64) (err error) {
	st, err := os.Stat(path)
	if errors.Is(err, os.ErrNotExist) || err == nil && st.Size() <= limit {
		return nil
	}
	if err != nil {
		return err
	}
	from, err := os.Open(path)
	if err != nil {
		return err
	}
	defer func() { _ = from.Close() }()
	to, err := os.OpenFile(path+".1", os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = from.Seek(-limit, io.SeekEnd)
	if err == nil {
		_, err = io.Copy(to, io.LimitReader(from, limit))
	}
	if err = errors.Join(err, to.Close()); err != nil {
		// If there is no space for a copy, truncate the log anyway.
		err = fmt.Errorf("copy: %w", errors.Join(err, os.Remove(path+".1")))
	}
	return errors.Join(err, os.Truncate(path, 0))
}
