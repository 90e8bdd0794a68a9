package ui

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/base/errhint"
)

const (
	maxRunningJobs = 4
	keptJobs       = 10
)

// job is an action that a user has started on this agent. It continues if the browser disconnects.
type job struct {
	Title, Message, Hint string
	Tone                 tone
	Started, Finished    time.Time

	form string // the ID of the form that has started it
}

// jobFunc performs an action and returns a message about its success. progress may be called with its current step.
type jobFunc func(ctx context.Context, progress func(string)) (string, error)

// jobs runs actions and keeps their outcomes.
type jobs struct {
	log     *zap.Logger
	queue   chan func(context.Context)
	version atomic.Uint64 // changes with the result of list

	mu  sync.Mutex
	all []*job // newest first
}

func (js *jobs) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case work := <-js.queue:
			spawn(js.log, func() { work(ctx) })
		}
	}
}

// started reports whether the form with this ID has started a job.
func (js *jobs) started(form string) bool {
	js.mu.Lock()
	defer js.mu.Unlock()
	return js.has(form)
}

func (js *jobs) has(form string) bool {
	return form != "" && slices.ContainsFunc(js.all, func(j *job) bool { return j.form == form })
}

// start runs work in the background, and logs it with the fields. It does nothing if the form has started a job already,
// as after a double click, and fails if another form has started the same action.
func (js *jobs) start(form, title string, work jobFunc, fields ...zap.Field) error {
	js.mu.Lock()
	defer js.mu.Unlock()
	if js.has(form) {
		return nil
	}
	active := slices.DeleteFunc(slices.Clone(js.all), func(j *job) bool { return !j.Finished.IsZero() })
	if len(active) >= maxRunningJobs || slices.ContainsFunc(active, func(j *job) bool { return j.Title == title }) {
		return errhint.With(errors.New("an earlier action is still running, so nothing was started"),
			"follow its progress on the overview")
	}
	j := &job{Title: title, Message: "in progress", Tone: toneInfo, Started: time.Now(), form: form}
	js.all = slices.Insert(js.all, 0, j)
	if len(js.all) > keptJobs {
		js.all = append(js.all[:keptJobs],
			slices.DeleteFunc(js.all[keptJobs:], func(j *job) bool { return !j.Finished.IsZero() })...)
	}
	js.version.Add(1)
	log := js.log.With(fields...)
	log.Info("web UI action started")
	js.queue <- func(ctx context.Context) {
		message, err := "", errors.New("the action ended with an internal error")
		defer func() { js.finish(log, j, message, err) }()
		message, err = work(ctx, func(step string) { js.update(func() { j.Message = step }) })
	}
	return nil
}

func (js *jobs) finish(log *zap.Logger, j *job, message string, err error) {
	t := toneOK
	if err != nil {
		t, message = toneCritical, err.Error()
		log.Warn("web UI action failed", zap.Error(err))
	} else {
		log.Info("web UI action succeeded")
	}
	js.update(func() {
		j.Tone = t
		j.Message = message
		j.Hint = errhint.Of(err)
		j.Finished = time.Now()
	})
}

func (js *jobs) update(change func()) {
	js.mu.Lock()
	defer js.mu.Unlock()
	change()
	js.version.Add(1)
}

func (js *jobs) list() []job {
	js.mu.Lock()
	defer js.mu.Unlock()
	var list []job
	for _, j := range js.all {
		list = append(list, *j)
	}
	return list
}
