//go:build cgo

package dkc

import (
	"errors"
	"os"
	"runtime"
	"time"
)

const (
	// The pauses of a call that lets others pass.
	minPause = 20 * time.Millisecond
	maxPause = time.Second
	// With less of its timeout left, a write would only end as unknown.
	minTimeLeft = 20 * time.Millisecond
	// Enough for one attempt, even between regions.
	minResendTimeout = 500 * time.Millisecond
)

// driver is the only goroutine that calls the library, and those calls never block. It waits for
// the library's descriptor in Go's network poller, so neither it nor its callers hold a thread.
type driver struct {
	sharesEvents bool // See [Options.ShareEvents]. It never changes.

	queue   queue
	stopped chan struct{}
	failure error // Why the driver stopped by itself. Written before stopped is closed.

	// Only the driver's goroutine uses the rest.
	library  library
	events   *os.File
	lastTag  uint64
	inFlight map[uint64]group
	ready    []group         // Taken from the queue, and not yet accepted by the library.
	full     bool            // The library has no room for the first group in ready.
	finished int             // Calls that have ended since the queue was last read.
	routed   map[string]bool // Namespaces in which the library knows the shards of keys.
	// Buffers, reused for each shared batch.
	sharedKeys, sharedIDs batch
}

// group is the calls of one request: a single call, or calls that share a batch.
type group []*call

// lowers reports whether any call of a shared batch has a negative delta.
func (g group) lowers() bool {
	for _, c := range g {
		if c.batch.deltas[0] < 0 {
			return true
		}
	}
	return false
}

// destination is what calls must have in common to share a batch. With one shard, a batch does
// not wait for a shard that its callers do not need, and is applied as a whole.
type destination struct {
	operation operation
	scope     scope
	shard     uint32
	// All that the options of an event or a hold can set, also those that the library refuses. So a call
	// with invalid options fails only with calls that have the same ones.
	flags, idTTLSeconds    uint32
	minimum, maximum       int64
	ttlMillis, lastSeconds uint64
	// A namespace that is not metered refuses a whole batch with linked keys.
	isLinked bool
}

func (r *request) destination(shard uint32) destination {
	return destination{
		operation: r.operation, scope: r.scope, shard: shard,
		flags: r.flags, idTTLSeconds: r.idTTLSeconds,
		minimum: r.minimum, maximum: r.maximum,
		ttlMillis: r.ttlMillis, lastSeconds: r.lastSeconds,
		isLinked: r.isLinked(),
	}
}

func newDriver(options Options) (*driver, error) {
	library, err := openLibrary(options)
	if err != nil {
		return nil, err
	}
	events, err := library.events()
	if err != nil {
		library.close()
		return nil, err
	}
	d := &driver{sharesEvents: options.ShareEvents, library: library, events: events, stopped: make(chan struct{})}
	d.inFlight, d.routed = map[uint64]group{}, map[string]bool{}
	// A deadline in the past ends the wait. It fails only if the driver has stopped.
	d.queue.wake = func() { _ = events.SetReadDeadline(time.Unix(1, 0)) }
	return d, nil
}

func (d *driver) run() {
	defer close(d.stopped)
	defer d.shutDown()
	poller, err := d.events.SyscallConn()
	work := func(uintptr) bool { return d.work() }
	for err == nil {
		// Read calls work again whenever the descriptor becomes readable, until that returns true.
		// The poller is edge-triggered, and Read forgets earlier events, so all work is done inside.
		if err = poller.Read(work); err == nil {
			return
		}
		if errors.Is(err, os.ErrDeadlineExceeded) {
			err = d.events.SetReadDeadline(time.Time{})
		}
	}
	d.failure = &Error{Kind: ErrFailed, Message: "cannot wait for the library", cause: err}
}

// work does all that is possible without waiting. It reports whether the client was closed.
func (d *driver) work() bool {
	for !d.queue.isClosed() {
		d.submitReady()
		d.takeCalls()
		d.receive(nil)
		if d.full && d.findsRoom() {
			continue
		}
		if d.full || len(d.ready) == 0 && d.queue.park() {
			return false
		}
	}
	return true
}

// findsRoom asks a full library again. It has room without a reply if it has found that requests
// wait for a fault.
func (d *driver) findsRoom() bool {
	before := len(d.ready)
	d.full = false
	d.submitReady()
	return len(d.ready) < before
}

// takeCalls submits the queued calls, until the library is full.
func (d *driver) takeCalls() {
	if d.full || d.queue.len() == 0 {
		return
	}
	// The first caller wakes the driver, which then runs before the other callers. Yield to them,
	// or most batches would have one key.
	if d.finished > 1 || len(d.inFlight) > 0 {
		runtime.Gosched()
	}
	d.finished = 0
	count := d.queue.len()
	// A lone call leaves at once. Several are sent together, by receive at the latest.
	more := count > 1
	var open map[destination]group
	if more {
		open = map[destination]group{}
	}
	for ; count > 0 && !d.full; count-- {
		c := d.queue.pop()
		if c == nil {
			break
		}
		if open == nil || !c.shareable || !d.routed[c.scope.namespace] {
			d.send(group{c}, more)
			continue
		}
		to := c.destination(d.library.shardOf(&c.request))
		if open[to] = append(open[to], c); len(open[to]) == c.maxShared() {
			d.send(open[to], more)
			delete(open, to)
		}
	}
	for _, g := range open {
		d.send(g, more)
	}
}

func (d *driver) send(g group, more bool) {
	if d.full || !d.submit(g, more) {
		d.ready = append(d.ready, g)
	}
}

func (d *driver) submitReady() {
	for len(d.ready) > 0 && !d.full && d.submit(d.ready[0], len(d.ready) > 1) {
		d.ready[0] = nil
		d.ready = d.ready[1:]
	}
}

// submit returns false if the library is full, and the group must be submitted again.
func (d *driver) submit(g group, more bool) bool {
	r := g[0].request
	if len(g) > 1 {
		r.batch, r.ids = d.sharedKeys.emptied(), d.sharedIDs.emptied()
		r.also, r.alsoPerCall = batch{}, nil
		for _, c := range g {
			r.batch.add(&c.batch)
			r.also.add(&c.also)
			r.alsoPerCall = append(r.alsoPerCall, c.alsoPerCall...)
			if c.operation.hasIDs() {
				r.ids.add(&c.ids)
			}
		}
		d.sharedKeys, d.sharedIDs = r.batch, r.ids
		// A full server refuses the whole batch if one of its keys is new. The others must not wait for that key.
		r.flags |= flagFailFast
		g[0].submitted = time.Now()
	}
	if c := g[0]; !c.deadline.IsZero() {
		if r.timeout = time.Until(c.deadline); r.timeout < minTimeLeft {
			c.finish(reply{failure: timedOutUnsent()})
			return true
		}
	}
	d.lastTag++
	failure, admission := d.library.submit(&r, d.lastTag, more)
	switch {
	case admission == full:
		d.full = true
		return false
	case admission == wouldWait:
		for _, c := range g {
			d.letOthersPass(c)
		}
	case failure != nil && len(g) > 1 && r.isLinked():
		// Nothing was sent. Only the library checks linked keys, and those of one call must not fail the others.
		for _, c := range g {
			d.ready = append(d.ready, group{c})
		}
	case failure != nil:
		d.finish(g, reply{failure: failure})
	default:
		d.inFlight[d.lastTag] = g
	}
	return true
}

// letOthersPass queues a call again after a pause, in time for its last chance. Its timeout runs
// meanwhile, so it shares no batch with other calls.
func (d *driver) letOthersPass(c *call) {
	d.startTimeout(c, d.library.timeout)
	left := time.Until(c.deadline)
	pause := d.library.timeout - left + minPause
	if pause > maxPause {
		pause = maxPause
	}
	if pause > left-lastChance {
		pause = left - lastChance
	}
	d.queue.pushAfter(c, pause)
}

// startTimeout gives a call a deadline that runs while it waits for room, unless it has one.
func (d *driver) startTimeout(c *call, timeout time.Duration) {
	if c.deadline.IsZero() {
		c.deadline, c.shareable = time.Now().Add(timeout), false
		c.expiry = time.AfterFunc(timeout, func() { d.expire(c) })
	}
}

// expire ends a call that is still unsent at its deadline. It runs in a
// timer's goroutine, because the driver does not read the queue while the library is full.
func (d *driver) expire(c *call) {
	if d.queue.remove(c) {
		c.finish(reply{failure: timedOutUnsent()})
		return
	}
	// The call may be the first in ready. The driver then ends it when it tries to submit it.
	d.queue.wake()
}

func timedOutUnsent() *Error {
	failure := notApplied(os.ErrDeadlineExceeded)
	failure.Message += ", because too many calls are stalled on a lost shard, a quota or a full disk"
	return failure
}

// receive sends the gathered requests, and delivers all replies that the library has. Their
// errors get this cause.
func (d *driver) receive(cause error) {
	for {
		tag, r, ok := d.library.next()
		if !ok {
			return
		}
		g := d.inFlight[tag]
		delete(d.inFlight, tag)
		d.full = false
		if r.failure != nil {
			r.failure.cause = cause
		}
		if first := g[0]; first.operation == opCreateNamespace || r.failure != nil && r.failure.Code == ErrNoNamespace {
			// The library will look the name up again.
			delete(d.routed, first.scope.namespace)
		} else if len(r.results) > 0 {
			d.routed[first.scope.namespace] = true
		}
		d.finish(g, r)
	}
}

// finish gives each call of a group its part of the reply.
func (d *driver) finish(g group, r reply) {
	d.finished += len(g)
	for i, c := range g {
		part := r
		if len(g) > 1 {
			part = r.part(i)
		}
		f := part.failure
		isFull := f != nil && (f.Code == ErrMemoryFull || f.Code == ErrDiskFull)
		// The increment permission refuses a whole request for one negative delta.
		isForbidden := f != nil && f.Code == ErrForbidden
		if len(g) > 1 && (isFull || isForbidden && c.batch.deltas[0] >= 0 && g.lowers()) {
			// The refusal is final, so this cannot count twice. It may be due to another key.
			d.startTimeout(c, resendTimeout(d.library.timeout, time.Since(g[0].submitted)))
			d.ready = append(d.ready, group{c})
			continue
		}
		c.finish(part)
	}
}

// resendTimeout is the time that a call gets alone after its shared batch was refused: the rest of
// its timeout, but enough for one attempt.
func resendTimeout(timeout, elapsed time.Duration) time.Duration {
	switch {
	case timeout < minResendTimeout:
		return timeout
	case timeout-elapsed < minResendTimeout:
		return minResendTimeout
	}
	return timeout - elapsed
}

// shutDown ends all calls, and frees the library.
func (d *driver) shutDown() {
	d.queue.close()
	d.receive(nil)
	for tag := range d.inFlight {
		d.library.cancel(tag)
	}
	d.receive(ErrClosed)
	for c := d.queue.pop(); c != nil; c = d.queue.pop() {
		d.ready = append(d.ready, group{c})
	}
	for _, g := range d.ready {
		d.finish(g, reply{failure: notApplied(ErrClosed)})
	}
	d.ready = nil
	d.events.Close()
	d.library.close()
}
