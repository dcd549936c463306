//go:build cgo

package dkc

import (
	"context"
	"math"
	"time"
)

// State is what became of an event id.
type State uint8

// The states of an event id.
const (
	StateUnknown State = stateUnknown // It was never seen, or has been released or has expired.
	StateHeld    State = stateHeld    // It has a hold. Only this state permits the work.
	StateCounted State = stateCounted // Its event is in the count.
	StateRefused State = stateRefused // Its event was refused, or this reserve was.
)

// String returns the state in a word.
func (s State) String() string {
	switch s {
	case StateHeld:
		return "held"
	case StateCounted:
		return "counted"
	case StateRefused:
		return "refused"
	}
	return "unknown"
}

// HoldResult is the outcome of one reserve or lookup.
type HoldResult struct {
	// Code is [OK], or why a reserve was refused.
	Code Code
	// Count is the key's count, and Held the sum of its holds. Both are also set with
	// [ErrOutOfBounds].
	Count, Held int64
	State       State
	// Limit is the key's limit including its top-ups, if HasLimit is true. Only a lookup in the
	// current period of a [Metered] namespace sets them.
	Limit    int64
	HasLimit bool
}

// KeyID names a hold or an event.
type KeyID struct {
	Key, ID string
}

// Reserve holds a positive amount against the key's maximum, until [Counters.Settle],
// [Counters.Release] or the end of the TTL, which is at most 24 hours. The count does not change,
// but every maximum applies to the count plus its holds.
//
// Do the work only if the state is [StateHeld]. Otherwise the id's event has been counted or
// refused already. If the amount does not fit, the error is [ErrOutOfBounds] and nothing is
// stored.
//
// The call is safe to retry after any error: repeating it renews the hold. Repeating it with
// another amount fails with [ErrOtherContent]. In a namespace with periods, give [Counters.At] the
// same time for all steps of one id.
//
// Options: [Max], [Also], [Unshared], and the [IDTTL] that Settle will get. A time that is too old
// for it fails with [ErrTooOld].
func (c Counters) Reserve(ctx context.Context, key string, amount int64, id string, ttl time.Duration, options ...Option) (HoldResult, error) {
	r := eventRequest(opReserve, key, amount, id)
	r.shareable = r.shareable && amount > 0
	TTL(ttl)(&r)
	reply, err := c.do(ctx, r, options)
	return firstOf(reply.holds), err
}

// ReserveMany holds the delta of each event in one request, as [Counters.Reserve] does, and returns
// the results in the same order. Limits and partial results are as in [Counters.IncrementEvents].
func (c Counters) ReserveMany(ctx context.Context, events []Event, ttl time.Duration, options ...Option) ([]HoldResult, error) {
	reply, err := c.doEvents(ctx, opReserve, events, append([]Option{TTL(ttl)}, options...))
	return reply.holds, err
}

// Settle ends the hold of an id, and counts the true amount once. The work is done, so no bound
// applies: the amount counts in full, even if it is above the estimate or the hold is gone.
// It must not be negative. Otherwise this is like [Counters.IncrementOnce], and safe to retry
// after any error.
//
// Options: [IDTTL], [Also], [Unshared].
func (c Counters) Settle(ctx context.Context, key string, amount int64, id string, options ...Option) (count int64, isNew bool, err error) {
	r := eventRequest(opSettle, key, amount, id)
	r.shareable = r.shareable && amount >= 0
	reply, err := c.do(ctx, r, options)
	result := firstOf(reply.events())
	return result.Count, result.IsNew, err
}

// SettleMany counts the delta of each event in one request, as [Counters.Settle] does. Results and
// limits are as in [Counters.IncrementEvents].
func (c Counters) SettleMany(ctx context.Context, events []Event, options ...Option) ([]EventResult, error) {
	reply, err := c.doEvents(ctx, opSettle, events, options)
	return reply.events(), err
}

// Release ends the hold of an id without counting, and reports whether there was one. The id can
// be used again.
//
// Options: [Also], [Unshared].
func (c Counters) Release(ctx context.Context, key, id string, options ...Option) (bool, error) {
	reply, err := c.do(ctx, eventRequest(opRelease, key, 0, id), options)
	return err == nil && reply.first().Code == OK, err
}

// ReleaseMany ends several holds in one request, and returns the results in the same order. An id
// without a hold has the code [NoKey], which is not an error. Limits and partial results are as in
// [Counters.IncrementEvents].
//
// Options: [AlsoEach].
func (c Counters) ReleaseMany(ctx context.Context, holds []KeyID, options ...Option) ([]Result, error) {
	reply, err := c.doEvents(ctx, opRelease, eventsOf(holds), options)
	return reply.results, err
}

// Lookup returns a key's count, holds and limit, and what became of an event id. The id may
// be empty. The read is linearizable.
func (c Counters) Lookup(ctx context.Context, key, id string) (HoldResult, error) {
	r := eventRequest(opLookup, key, 0, id)
	r.shareable = false
	reply, err := c.do(ctx, r, nil)
	return firstOf(reply.lookups()), err
}

// LookupMany makes several lookups, and returns their results in the same order.
func (c Counters) LookupMany(ctx context.Context, ids []KeyID) ([]HoldResult, error) {
	reply, err := c.doEvents(ctx, opLookup, eventsOf(ids), nil)
	return reply.lookups(), err
}

func (r *reply) lookups() []HoldResult {
	for i, limit := range r.limits {
		if limit != math.MaxInt64 {
			r.holds[i].Limit, r.holds[i].HasLimit = limit, true
		}
	}
	return r.holds
}

// Hold is a reservation with all that its settle or release needs: the keys, the id and the time.
type Hold struct {
	// HoldResult is the outcome of the reservation. Do the work only if its State is [StateHeld].
	HoldResult

	counters     Counters
	release      request
	idTTLSeconds uint32
}

// Hold is like [Counters.Reserve], but its result can settle or release the reservation.
func (c Counters) Hold(ctx context.Context, key string, amount int64, id string, ttl time.Duration, options ...Option) (Hold, error) {
	reserve := eventRequest(opReserve, key, amount, id)
	for _, option := range options {
		option(&reserve)
	}
	release := eventRequest(opRelease, key, 0, id)
	release.also, release.alsoPerCall, release.shareable = reserve.also, reserve.alsoPerCall, reserve.shareable
	release.invalid = reserve.invalid

	result, err := c.Reserve(ctx, key, amount, id, ttl, options...)
	return Hold{HoldResult: result, counters: c, release: release, idTTLSeconds: reserve.idTTLSeconds}, err
}

// Settle ends the hold, and counts the true amount once on all its keys, as [Counters.Settle] does.
func (h Hold) Settle(ctx context.Context, amount int64) (count int64, isNew bool, err error) {
	r := h.release
	r.operation, r.batch.deltas, r.idTTLSeconds = opSettle, []int64{amount}, h.idTTLSeconds
	r.shareable = r.shareable && amount >= 0
	reply, err := h.do(ctx, r)
	result := firstOf(reply.events())
	return result.Count, result.IsNew, err
}

// Release ends the hold on all its keys without counting, and reports whether it was still there.
func (h Hold) Release(ctx context.Context) (bool, error) {
	reply, err := h.do(ctx, h.release)
	return err == nil && reply.first().Code == OK, err
}

func (h Hold) do(ctx context.Context, r request) (reply, error) {
	r.require(h.counters.driver != nil, "the Hold is not from Counters.Hold")
	return h.counters.do(ctx, r, nil)
}

// ListedHold is a live hold of a key.
type ListedHold struct {
	// Handle is the argument for [Counters.ReleaseHandle].
	Handle string
	Amount int64
	// Deadline is the time until which it lasts at least, unless it is settled or released.
	Deadline time.Time
}

// Holds lists the live holds of a key.
func (c Counters) Holds(ctx context.Context, key string) ([]ListedHold, error) {
	reply, err := c.do(ctx, request{operation: opHolds, batch: batchOfOne(key, 0)}, nil)
	return reply.listedHolds, err
}

// ReleaseHandle is like [Counters.Release], for a hold from [Counters.Holds] and all that are
// linked with it. It needs the count permission.
func (c Counters) ReleaseHandle(ctx context.Context, key, handle string) (bool, error) {
	reply, err := c.do(ctx, request{operation: opReleaseHandle, batch: batchOfOne(key, 0), id: handle}, nil)
	return err == nil && reply.first().Code == OK, err
}

func eventsOf(ids []KeyID) []Event {
	events := make([]Event, len(ids))
	for i, id := range ids {
		events[i] = Event{Key: id.Key, ID: id.ID}
	}
	return events
}
