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
	encoder := zapcore.NewConsoleEncoder(zapcore.EncoderConfig{
		MessageKey:     "message",
		EncodeDuration: zapcore.StringDurationEncoder,
	})
	return zap.New(zapcore.NewCore(encoder, zapcore.AddSync(traceWriter{a}), zapcore.DebugLevel))
}

type traceWriter struct{ a *agent }

func (t traceWriter) Write(line []byte) (int, error) {
	t.a.tracef("%s", bytes.TrimSpace(line))
	return len(line), nil
}
