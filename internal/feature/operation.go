package feature

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/pgha/pgha/internal/api"
	"github.com/pgha/pgha/internal/base/account"
	"github.com/pgha/pgha/internal/base/errhint"
	"github.com/pgha/pgha/internal/base/wait"
)

const (
	// syncInterval is how often a running operation stores changed progress and checks for a cancellation. It is also
	// the delay after a failed request to the store. Without a running operation nothing polls.
	syncInterval = time.Second
	// resumeTimeout is how long a leader-only operation waits for the leader lease, which a restarted agent must first
	// confirm.
	resumeTimeout = 30 * time.Second
	// maxAttempts keeps an operation that crashes the agent, for example by exhausting memory, from doing so forever.
	maxAttempts = 5
)

// errSuperseded is the cause with which an operation stops if its record was finished, deleted or replaced by others.
var errSuperseded = errors.New("the operation's record is no longer current")

// Execution is the handle through which a running operation reads its input and reports its state. Its methods are
// safe for concurrent use.
type Execution struct {
	ID      uint64
	Params  json.RawMessage
	Attempt int // greater than 1 if the operation is being resumed
	// Checkpoint is the value that an earlier attempt last passed to Save, or nil.
	Checkpoint json.RawMessage

	records   Records
	createdAt time.Time
	progress  atomic.Pointer[Progress]
}

// Report sets the progress. It does not block; the latest value is stored about once a second.
func (e *Execution) Report(p Progress) {
	p.Message, p.Unit = truncate(p.Message), truncate(p.Unit)
	e.progress.Store(&p)
}

// Reported returns the last argument of Report.
func (e *Execution) Reported() Progress { return *cmp.Or(e.progress.Load(), &Progress{}) }

// Save stores checkpoint as JSON for a later attempt. If Save fails, the operation must not take a step that depends
// on the checkpoint.
func (e *Execution) Save(ctx context.Context, checkpoint any) error {
	value, err := encodeDocument("checkpoint", checkpoint)
	if err != nil {
		return err
	}
	_, err = e.update(ctx, func(r *Record) bool {
		r.Checkpoint = value
		return true
	})
	return err
}

// update stores the current progress and the effect of change, provided that the record still belongs to this attempt.
// The ID alone does not prove that, because a restore of the store makes IDs repeat.
func (e *Execution) update(ctx context.Context, change func(*Record) bool) (Record, error) {
	r, err := e.records.update(ctx, e.ID, func(r *Record) (bool, error) {
		if r.Status != Running || r.Attempts != e.Attempt || !r.CreatedAt.Equal(e.createdAt) {
			return false, errSuperseded
		}
		before := r.Progress
		if p := e.progress.Load(); p != nil {
			r.Progress = *p
		}
		return change(r) || r.Progress != before, nil
	})
	if errors.Is(err, ErrNotFound) {
		err = errSuperseded
	}
	return r, err
}

func encodeDocument(name string, v any) (json.RawMessage, error) {
	if v == nil {
		return nil, nil
	}
	value, err := json.Marshal(v)
	if err != nil {
		return nil, fmt.Errorf("could not encode the %s: %w", name, err)
	}
	if len(value) > MaxDocument {
		return nil, fmt.Errorf("could not store the %s: %d bytes exceed the limit of %d", name, len(value), MaxDocument)
	}
	return value, nil
}

// Start records a new operation, which this member then runs. It returns ErrInvalid for an unknown kind or invalid
// parameters, and ErrConflict if an operation of that kind is unfinished or only the leader may run it. After an error
// that wraps dcs.ErrUnknownOutcome the operation may run nevertheless.
func (h *Host) Start(ctx context.Context, kind string, params json.RawMessage) (Record, error) {
	o, ok := h.kinds[kind]
	switch {
	case !ok:
		return Record{}, errorOfClass(ErrInvalid, "unknown kind %q; this agent supports %q",
			kind, slices.Sorted(maps.Keys(h.kinds)))
	case len(params) > MaxDocument || len(params) > 0 && !json.Valid(params):
		return Record{}, errorOfClass(ErrInvalid, "params must be JSON of at most %d bytes", MaxDocument)
	case o.LeaderOnly && !h.isLeader():
		return Record{}, errorOfClass(ErrConflict, "only the leader can run %s: %w", kind, ErrNotLeader)
	}
	if err := h.validate(ctx, o, params); err != nil {
		return Record{}, err
	}
	defer h.wakeUp() // also after an error, because the record may have been written
	return h.records.create(ctx, Record{
		Kind: kind, Member: h.Member.State().Name, Status: Pending, CreatedAt: time.Now().UTC(), Params: params,
	})
}

func (h *Host) validate(ctx context.Context, o Operation, params json.RawMessage) error {
	if o.Validate == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, storeTimeout)
	defer cancel()
	select {
	case <-ctx.Done():
		return fmt.Errorf("could not validate the parameters: %w", ctx.Err())
	case err := <-h.spawn(ctx, o.Kind+" validation", func(context.Context) error { return o.Validate(params) }):
		if err != nil && !errors.Is(err, errPanic) {
			err = errorOfClass(ErrInvalid, "%w", err)
		}
		return err
	}
}

func (h *Host) wakeUp() {
	select {
	case h.wake <- struct{}{}:
	default:
	}
}

// runOperations takes charge of this member's unfinished operations: once at startup, and after each call of Start.
func (h *Host) runOperations(ctx context.Context) {
	// A second agent that was started under the same name by mistake must not touch the operations of the first.
	if !h.Await(ctx, func() bool { return h.Member.State().Joined }) {
		return
	}
	for {
		var retry <-chan time.Time
		if err := h.claimAll(ctx); err != nil {
			h.Log.Debug("could not check for unfinished operations; retrying", zap.Error(err))
			retry = time.After(syncInterval)
		}
		select {
		case <-ctx.Done():
			return
		case <-h.wake:
		case <-retry:
		}
	}
}

func (h *Host) claimAll(ctx context.Context) error {
	records, err := h.records.List(ctx)
	if err != nil {
		return err
	}
	self := h.Member.State().Name
	for _, r := range records {
		if r.Member == self && !r.Status.Finished() && !h.isRunning(r.ID) {
			err = errors.Join(err, h.claim(ctx, r.ID))
		}
	}
	return err
}

// claim starts, resumes or finishes an operation that is not running in this process. The attempt is recorded before it
// begins, so an operation that is not resumable runs at most once.
func (h *Host) claim(ctx context.Context, id uint64) error {
	r, err := h.records.update(ctx, id, func(r *Record) (bool, error) {
		o, known := h.kinds[r.Kind]
		switch {
		case r.Status.Finished():
			return false, errSuperseded
		case r.CancelRequested:
			r.finish(Canceled, "")
		case !known || r.Status == Running && !o.Resumable:
			r.finish(Interrupted, "the agent stopped while the operation was running")
		case r.Attempts >= maxAttempts:
			r.finish(Interrupted, fmt.Sprintf("the agent stopped during each of %d attempts", r.Attempts))
		default:
			r.Status = Running
			r.Attempts++
		}
		return true, nil
	})
	switch {
	case errors.Is(err, errSuperseded):
		return nil
	case err != nil:
		return err
	case r.Status.Finished():
		h.logFinished(r)
		return nil
	}
	e := &Execution{
		ID: id, Params: r.Params, Attempt: r.Attempts, Checkpoint: r.Checkpoint, records: h.records,
		createdAt: r.CreatedAt,
	}
	h.Log.Info("operation started", zap.Uint64("id", id), zap.String("kind", r.Kind), zap.Int("attempt", r.Attempts))
	h.setRunning(id, true)
	h.wg.Go(func() {
		defer h.wakeUp() // after a restore of the store, another operation may be waiting under the same ID
		defer h.setRunning(id, false)
		if outcome := h.execute(ctx, h.kinds[r.Kind], e); outcome != nil {
			h.storeOutcome(ctx, e, outcome)
		}
	})
	return nil
}

func (h *Host) isRunning(id uint64) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.running[id]
}

func (h *Host) setRunning(id uint64, running bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	wasBusy := len(h.running) > 0
	if running {
		h.running[id] = true
	} else {
		delete(h.running, id)
	}
	if busy := len(h.running) > 0; busy != wasBusy && h.OnBusy != nil {
		h.OnBusy(busy)
	}
}

// execute runs one attempt and returns a function that enters its outcome into the record. It returns nil if the agent
// is stopping and the record is left to the next one.
func (h *Host) execute(ctx context.Context, o Operation, e *Execution) func(*Record) {
	if o.LeaderOnly {
		waitCtx, cancel := context.WithTimeout(ctx, resumeTimeout)
		defer cancel()
		if leader := h.awaitLeader(waitCtx); !leader && ctx.Err() == nil {
			return func(r *Record) { r.finish(Interrupted, ErrNotLeader.Error()) }
		}
	}
	if ctx.Err() != nil {
		return nil
	}
	runCtx, cancel := h.whileLeader(ctx, o.LeaderOnly)
	defer cancel(nil)
	var result json.RawMessage
	err := h.supervise(ctx, e, cancel, h.spawn(runCtx, o.Kind, func(ctx context.Context) error {
		value, err := o.Run(ctx, h.envFor(o.Kind), e)
		if err == nil {
			result, err = encodeDocument("result", value)
		}
		return err
	}))
	cause := context.Cause(runCtx)
	switch {
	case err == nil:
		return func(r *Record) {
			r.finish(Succeeded, "")
			r.Result = result
		}
	case errors.Is(cause, ErrCanceled):
		return func(r *Record) { r.finish(Canceled, "") }
	case errors.Is(cause, ErrNotLeader):
		return func(r *Record) { r.finish(Interrupted, cause.Error()) }
	case ctx.Err() != nil:
		return nil
	}
	return func(r *Record) { r.finish(Failed, err.Error()) }
}

// supervise stores progress and passes on a cancellation until the operation returns. The operation continues while
// the store is unreachable.
func (h *Host) supervise(ctx context.Context, e *Execution, cancel context.CancelCauseFunc, result <-chan error) error {
	for {
		select {
		case err := <-result:
			return err
		case <-ctx.Done():
			return <-result
		case <-time.After(syncInterval):
		}
		switch r, err := e.update(ctx, func(*Record) bool { return false }); {
		case errors.Is(err, errSuperseded), r.CancelRequested:
			cancel(ErrCanceled)
		case err != nil:
			h.Log.Debug("could not store the progress of an operation", zap.Uint64("id", e.ID), zap.Error(err))
		}
	}
}

// storeOutcome retries until the outcome is stored. It tries once even if the agent is already stopping.
func (h *Host) storeOutcome(ctx context.Context, e *Execution, outcome func(*Record)) {
	for {
		r, err := e.update(context.WithoutCancel(ctx), func(r *Record) bool {
			outcome(r)
			return true
		})
		if err == nil {
			h.logFinished(r)
		}
		if err == nil || errors.Is(err, errSuperseded) || !wait.Sleep(ctx, syncInterval) {
			return
		}
	}
}

func (h *Host) logFinished(r Record) {
	fields := []zap.Field{zap.Uint64("id", r.ID), zap.String("kind", r.Kind), zap.String("status", string(r.Status))}
	if r.Error == "" {
		h.Log.Info("operation finished", fields...)
		return
	}
	h.Log.Warn("operation did not complete", append(fields, zap.String("error", r.Error))...)
}

// OperationsPath is the path under which Handler serves.
const OperationsPath = "/pgha/operations"

// Handler serves the REST API of operations. The caller must authenticate every request other than GET.
//
//	GET  /pgha/operations              list all retained operations
//	GET  /pgha/operations/ID           show one
//	POST /pgha/operations              start one on this member: {"kind": "...", "params": {...}}
//	POST /pgha/operations/ID/cancel    request its cancellation
func (h *Host) Handler() http.Handler {
	mux := http.NewServeMux()
	handle := func(pattern string, success int, serve func(*http.Request) (any, error)) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			body, err := serve(r)
			if errors.Is(err, account.ErrDenied) { // in the format of the server's own refusals
				w.Header().Set(api.HintHeader, errhint.Of(err))
				http.Error(w, err.Error(), http.StatusForbidden)
				return
			}
			code := success
			if err != nil {
				code, body = errorResponse(err)
			}
			w.Header().Set("Content-Type", "application/json")
			w.WriteHeader(code)
			_ = json.NewEncoder(w).Encode(body) // fails only if the client has disconnected
		})
	}
	handle("GET "+OperationsPath, http.StatusOK, func(r *http.Request) (any, error) {
		records, err := h.records.List(r.Context())
		return map[string][]Record{"operations": records}, err
	})
	handle("GET "+OperationsPath+"/{id}", http.StatusOK, func(r *http.Request) (any, error) {
		id, err := ParseID(r.PathValue("id"))
		if err != nil {
			return nil, err
		}
		return h.records.Get(r.Context(), id)
	})
	handle("POST "+OperationsPath, http.StatusAccepted, func(r *http.Request) (any, error) {
		var request struct {
			Kind   string          `json:"kind"`
			Params json.RawMessage `json:"params"`
		}
		decoder := json.NewDecoder(r.Body)
		decoder.DisallowUnknownFields()
		if err := decoder.Decode(&request); err != nil {
			return nil, errorOfClass(ErrInvalid, `expected a JSON object with "kind" and optional "params": %w`, err)
		}
		api.DescribeChange(r.Context(), "start the operation "+request.Kind+" on $member", "")
		if err := h.permit(r.Context(), request.Kind, request.Params); err != nil {
			return nil, err
		}
		return h.Start(r.Context(), request.Kind, request.Params)
	})
	handle("POST "+OperationsPath+"/{id}/cancel", http.StatusAccepted, func(r *http.Request) (any, error) {
		id, err := ParseID(r.PathValue("id"))
		if err != nil {
			return nil, err
		}
		api.DescribeChange(r.Context(), fmt.Sprint("cancel operation ", id), "")
		record, err := h.records.Get(r.Context(), id)
		if err == nil {
			err = h.permit(r.Context(), record.Kind, nil)
		}
		if err != nil {
			return nil, err
		}
		return h.records.Cancel(r.Context(), id)
	})
	handle("/", 0, func(r *http.Request) (any, error) {
		return nil, fmt.Errorf("%w: %s %s", errNoEndpoint, r.Method, r.URL.Path)
	})
	return mux
}

// permit returns an error unless the actor of ctx, if any, may control an operation with these parameters.
func (h *Host) permit(ctx context.Context, kind string, params json.RawMessage) error {
	actor, ok := account.ActorOf(ctx)
	if !ok {
		return nil
	}
	allowed, needed := h.kinds[kind].OperatorParams, account.Operator
	var given map[string]json.RawMessage
	if allowed == nil || len(params) > 0 && json.Unmarshal(params, &given) != nil {
		needed = account.Administrator
	}
	for name := range given {
		if !slices.Contains(allowed, name) {
			needed = account.Administrator
		}
	}
	return actor.Require(needed)
}

var errNoEndpoint = errors.New("no such endpoint")

// ParseID parses the ID of an operation. Its error wraps ErrInvalid.
func ParseID(s string) (uint64, error) {
	id, err := strconv.ParseUint(s, 10, 64)
	if err != nil {
		return 0, errorOfClass(ErrInvalid, "operation ID %q is not a number", s)
	}
	return id, nil
}

// ErrNoSpace is wrapped by Operation.Validate if this member lacks the disk space for the operation.
var ErrNoSpace = errors.New("not enough disk space")

// CodeNoSpace is the code of ErrNoSpace in an error response.
const CodeNoSpace = "no_space"

// errorResponse returns the status and the body for err, in the format of all errors under /pgha/.
func errorResponse(err error) (int, any) {
	status, code := http.StatusServiceUnavailable, "unavailable"
	switch {
	case errors.Is(err, ErrNoSpace):
		status, code = http.StatusBadRequest, CodeNoSpace
	case errors.Is(err, ErrInvalid):
		status, code = http.StatusBadRequest, "bad_request"
	case errors.Is(err, ErrNotFound), errors.Is(err, errNoEndpoint):
		status, code = http.StatusNotFound, "not_found"
	case errors.Is(err, ErrConflict):
		status, code = http.StatusConflict, "conflict"
	case errors.Is(err, errPanic):
		status, code = http.StatusInternalServerError, "internal"
	}
	return status, map[string]any{"error": map[string]string{"code": code, "message": err.Error()}}
}
