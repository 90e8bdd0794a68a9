package sim

import (
	"bytes"

	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
)

// logger returns a logger that writes to the trace.
func (a *agent) logger() *zap.Logger {
	if !a.w.recording {
		return zap.NewNop()
	}
	words := zapcore.NewConsoleEncoder(zapcore.EncoderConfig{MessageKey: "message", EncodeDuration: zapcore.StringDurationEncoder})
	return zap.New(zapcore.NewCore(words, zapcore.AddSync(told{a}), zapcore.DebugLevel))
}

type told struct{ a *agent }

func (t told) Write(line []byte) (int, error) {
	t.a.tell("%s", bytes.TrimSpace(line))
	return len(line), nil
}
