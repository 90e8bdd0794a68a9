package admin

import "fmt"

// EventKind identifies the type of an Event.
type EventKind int

// The kinds of events.
const (
	// EventNotice is a message for the user, such as a fallback that the operation takes.
	EventNotice EventKind = iota
	// EventStepStarted marks the start of a step that may take long and reports no progress. Message names the step.
	EventStepStarted
	// EventProgress reports the progress of a base backup or similar work.
	EventProgress
	// EventStepFinished follows EventStepStarted, or the last EventProgress of a member.
	EventStepFinished
	// EventResult delivers the result for one member as soon as it is available.
	EventResult
)

// Event reports the progress of a running operation.
type Event struct {
	Kind    EventKind
	Message string
	// Done and Total are in bytes, and Rate is in bytes per second. They are set for EventProgress; zero means unknown.
	Done, Total int64
	Rate        float64
	Result      MemberResult // set for EventResult
}

// Noticef reports a message as an EventNotice.
func (c *Client) Noticef(format string, args ...any) {
	c.opts.Progress(Event{Kind: EventNotice, Message: fmt.Sprintf(format, args...)})
}

// startStep reports the start of a step and returns the function that reports its end.
func (c *Client) startStep(name string) (finish func()) {
	c.opts.Progress(Event{Kind: EventStepStarted, Message: name})
	return func() { c.opts.Progress(Event{Kind: EventStepFinished}) }
}

// publish delivers a result to the progress callback and returns it.
func (c *Client) publish(result MemberResult) MemberResult {
	c.opts.Progress(Event{Kind: EventResult, Result: result})
	return result
}
