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
	// serverLogMost is how long the file of the server's standard error may grow, in bytes. One that is longer is
	// kept once as postgres.log.1 and begun anew: it lies beside the data, and must not fill its volume.
	serverLogMost = 64 << 20
)

// rotateLog keeps the server's log from growing without end, and those of the fencer and of an etcd that the agent keeps.
func (s *Server) rotateLog(context.Context) error {
	state := s.pg.Options().StateDir
	return errors.Join(rotate(logFile(s.pg.Options()), serverLogMost), rotate(filepath.Join(state, "fencer.log"), serverLogMost), rotate(filepath.Join(state, "etcd.log"), serverLogMost))
}

// rotate copies the end of a file that is too long and empties it: the server has it open, and goes on in it. What
// it writes in between is lost.
func rotate(path string, most int64) (err error) {
	st, err := os.Stat(path)
	if errors.Is(err, os.ErrNotExist) || err == nil && st.Size() <= most {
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
	_, err = from.Seek(-most, io.SeekEnd)
	if err == nil {
		_, err = io.Copy(to, io.LimitReader(from, most))
	}
	if err = errors.Join(err, to.Close()); err != nil {
		// Without space for a copy the log is what has to go.
		err = fmt.Errorf("copy: %w", errors.Join(err, os.Remove(path+".1")))
	}
	return errors.Join(err, os.Truncate(path, 0))
}
