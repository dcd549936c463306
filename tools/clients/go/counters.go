//go:build cgo

package dkc

import (
	"context"
	"time"
)

// Counters are the counters of one namespace, or of one of its periods. The value is small, and
// safe to copy and to share. Get it from a [Client].
//
// A key has 1 to [MaxKeyBytes] bytes of any value.
type Counters struct {
	driver *driver
	scope  scope
}

// Increment is one entry of a batch.
type Increment struct {
	Key   string
	Delta int64
}

// Result is the outcome of a write for one key.
type Result struct {
	// Code is [OK], [NoKey], or why the key was refused. A refused key was not changed.
	Code Code
	// Count is the new count of an increment, or the last count of a deleted key. With
	// [ErrOutOfBounds], it is the unchanged count.
	Count int64
	// Added is what an increment with [Saturate] has added.
	Added int64
	// TTL is the time until the key expires, after an increment with [TTL].
	TTL time.Duration
}

// Entry is one key of a [Reading].
type Entry struct {
	Key string
	// Count is 0 if the key does not exist. With [Last], it is the guaranteed minimum increase.
	Count  int64
	Exists bool
	// TTL is the time until the key expires; 0 means never. [Counters.Top] does not set it.
	TTL time.Duration
	// MaxError is set with [Last]: the increase may be this much more than Count.
	MaxError uint64
}

// Reading is the result of a read.
type Reading struct {
	Entries []Entry
	// Since is the start of the period or of the window. It is zero if there is neither.
	Since time.Time
	// Age is set with [Local]: how stale the counts may be. It is the largest Duration if the
	// replica cannot tell.
	Age time.Duration
}

// At returns the counters of the period that contains t. By default, and with the zero Time, the
// cluster's clock chooses the current period.
//
// Calls fail with [ErrInvalid] if the namespace has no periods. If the period has not begun, but
// the cluster's clock reaches t within the timeout, they wait.
func (c Counters) At(t time.Time) Counters {
	switch {
	case t.IsZero():
		c.scope.at = 0
	case t.Unix() > 0:
		c.scope.at = t.Unix()
	default:
		c.scope.at = -1 // Calls refuse it.
	}
	return c
}

// Increment adds delta to the count of a key, exactly once, and returns the new count. With
// [ErrOutOfBounds] it returns the unchanged count.
//
// Options: [Min], [Max], [Saturate], [TTL], [Unshared].
func (c Counters) Increment(ctx context.Context, key string, delta int64, options ...Option) (int64, error) {
	r := request{operation: opIncrement, batch: batchOfOne(key, delta)}
	// An invalid key would fail the whole batch.
	r.shareable = len(options) == 0 && hasValidLength(key, MaxKeyBytes)
	reply, err := c.do(ctx, r, options)
	return reply.first().Count, err
}

// IncrementMany applies increments in one request, each exactly once, and returns their results
// in the same order. A batch is limited to [MaxBatchKeys] keys and about 1 MiB.
//
// A batch is not atomic. If only some keys are refused, the error is [ErrPartial]. The results are
// returned too, and show which keys were refused. Resend only those keys.
//
// Options: [Min], [Max], [Saturate], [TTL], [NoCounts].
func (c Counters) IncrementMany(ctx context.Context, increments []Increment, options ...Option) ([]Result, error) {
	if len(increments) == 0 {
		return nil, nil
	}
	batch, err := batchOf(len(increments), func(i int) string { return increments[i].Key })
	if err != nil {
		return nil, err
	}
	batch.deltas = make([]int64, len(increments))
	for i := range increments {
		batch.deltas[i] = increments[i].Delta
	}
	reply, err := c.do(ctx, request{operation: opIncrement, batch: batch}, options)
	return reply.results, err
}

// Set replaces the count of a key, and returns the previous count, or 0 for a new key. Without the
// option [TTL], the key no longer expires; the command "dkc set" keeps the TTL instead.
//
// Options: [TTL].
func (c Counters) Set(ctx context.Context, key string, count int64, options ...Option) (int64, error) {
	reply, err := c.do(ctx, request{operation: opSet, batch: batchOfOne(key, count)}, options)
	return reply.first().Count, err
}

// Expire replaces the TTL of a key, or removes it if ttl is 0. It reports whether the key exists.
func (c Counters) Expire(ctx context.Context, key string, ttl time.Duration) (bool, error) {
	reply, err := c.do(ctx, request{operation: opExpire, batch: batchOfOne(key, 0)}, []Option{TTL(ttl)})
	return err == nil && reply.first().Code == OK, err
}

// Delete deletes keys, and returns their last counts. A key that did not exist has the code
// [NoKey], which is not an error. Limits and partial results are as in [Counters.IncrementMany].
func (c Counters) Delete(ctx context.Context, keys ...string) ([]Result, error) {
	reply, err := c.doKeys(ctx, opDelete, keys, nil)
	return reply.results, err
}

// Get returns the count of a key, or 0 if it does not exist. The read is linearizable.
//
// Options: [Local].
func (c Counters) Get(ctx context.Context, key string, options ...Option) (int64, error) {
	reply, err := c.do(ctx, request{operation: opGet, batch: batchOfOne(key, 0)}, options)
	return reply.first().Count, err
}

// GetMany reads keys in one request, and returns an entry for each, in the same order.
//
// Options: [Local].
func (c Counters) GetMany(ctx context.Context, keys []string, options ...Option) (Reading, error) {
	reply, err := c.doKeys(ctx, opGet, keys, options)
	if err != nil {
		return Reading{}, err
	}
	return reply.reading(keys), nil
}

// Top returns the k keys with the highest counts, highest first. k is 1 to [MaxTopKeys].
//
// Options: [Last], [Local].
func (c Counters) Top(ctx context.Context, k int, options ...Option) (Reading, error) {
	r := request{operation: opTop, k: uint32(k)}
	r.require(fitsUint32(int64(k)), "k is out of range")
	reply, err := c.do(ctx, r, options)
	if err != nil {
		return Reading{}, err
	}
	return reply.reading(reply.keys), nil
}

func (c Counters) doKeys(ctx context.Context, operation operation, keys []string, options []Option) (reply, error) {
	if len(keys) == 0 {
		return reply{}, nil
	}
	batch, err := batchOf(len(keys), func(i int) string { return keys[i] })
	if err != nil {
		return reply{}, err
	}
	return c.do(ctx, request{operation: operation, batch: batch}, options)
}

// do hands a request to the driver, and waits for its reply or the end of the context.
func (c Counters) do(ctx context.Context, r request, options []Option) (reply, error) {
	call := &call{request: r, done: make(chan struct{})}
	call.scope = c.scope
	call.require(c.scope.at >= 0, "the time must be after the start of 1970")
	call.require(isCString(c.scope.namespace) && isCString(r.id), "a name or an id contains a NUL byte")
	for _, option := range options {
		option(&call.request)
	}
	if call.invalid != "" {
		return reply{}, &Error{Kind: ErrInvalid, Message: call.invalid}
	}
	if err := ctx.Err(); err != nil {
		return reply{}, notApplied(err)
	}
	if !c.driver.queue.push(call) {
		return reply{}, notApplied(ErrClosed)
	}
	if call.wait(ctx) {
		return call.reply, call.reply.err()
	}
	if c.driver.queue.remove(call) {
		call.finish(reply{failure: notApplied(ctx.Err())})
		return call.reply, call.reply.err()
	}
	if !call.operation.writes() {
		return reply{}, notApplied(ctx.Err())
	}
	return reply{}, call.abandoned(ctx.Err())
}
