//go:build cgo

package dkc

import "context"

// Event is an increment with an id that the application chooses.
type Event struct {
	Key   string
	Delta int64
	// ID has 1 to [MaxIDBytes] bytes. It belongs to the key and the period.
	ID string
}

// EventResult is the outcome of one event.
type EventResult struct {
	// Code is [OK] if the event is in the count, or why it was refused.
	Code Code
	// Count is the current count, with OK and [ErrOutOfBounds].
	Count int64
	// IsNew is true if this call applied the event, or found it out of bounds.
	IsNew bool
}

// IncrementOnce adds delta to the count of a key, once for this event id, even if other processes
// send it too. So it is safe to retry after any error. It returns the current count, and whether
// the event is new.
//
// An event that was refused with [ErrOutOfBounds] stays refused. A duplicate with a different delta
// fails with [ErrOtherContent]. In a namespace with periods, give the event's time with
// [Counters.At]. An event that is older than its TTL, and may already have been counted, then fails
// with [ErrTooOld].
//
// Options: [Min], [Max], [IDTTL], [Also], [Unshared]. A bound that is not given is inherited from
// the namespace.
func (c Counters) IncrementOnce(ctx context.Context, key string, delta int64, id string, options ...Option) (count int64, isNew bool, err error) {
	r := eventRequest(opIncrementOnce, key, delta, id)
	r.shareable = r.shareable && c.driver.sharesEvents
	reply, err := c.do(ctx, r, options)
	result := firstOf(reply.events())
	return result.Count, result.IsNew, err
}

// IncrementEvents applies events of one period in one request, as [Counters.IncrementOnce] does,
// and returns their results in the same order. Limits and partial results are as in
// [Counters.IncrementMany]; the ids count towards the size. [AlsoEach] links keys.
func (c Counters) IncrementEvents(ctx context.Context, events []Event, options ...Option) ([]EventResult, error) {
	reply, err := c.doEvents(ctx, opIncrementOnce, events, options)
	return reply.events(), err
}

// eventRequest is a request for one key with an id.
func eventRequest(operation operation, key string, delta int64, id string) request {
	// An invalid key or id would fail the whole batch.
	shareable := hasValidLength(key, MaxKeyBytes) && hasValidLength(id, MaxIDBytes)
	return request{operation: operation, batch: batchOfOne(key, delta), ids: batchOfOne(id, 0), shareable: shareable}
}

func (c Counters) doEvents(ctx context.Context, operation operation, events []Event, options []Option) (reply, error) {
	if len(events) == 0 {
		return reply{}, nil
	}
	batch, err := batchOf(len(events), func(i int) string { return events[i].Key })
	if err != nil {
		return reply{}, err
	}
	ids, err := batchOf(len(events), func(i int) string { return events[i].ID })
	if err != nil {
		return reply{}, err
	}
	batch.deltas = make([]int64, len(events))
	for i := range events {
		batch.deltas[i] = events[i].Delta
	}
	return c.do(ctx, request{operation: operation, batch: batch, ids: ids}, options)
}

func (r *reply) events() []EventResult {
	if len(r.results) == 0 {
		return nil
	}
	events := make([]EventResult, len(r.results))
	for i, result := range r.results {
		isDecided := result.Code == OK || result.Code == ErrOutOfBounds
		events[i] = EventResult{Code: result.Code, Count: result.Count, IsNew: isDecided && !r.duplicates[i]}
	}
	return events
}
