//go:build cgo

package dkc

import (
	"container/list"
	"sync"
	"time"
)

// queue passes calls to the driver, in order. A caller whose context ends removes its call, so
// the queue never has more calls than there are goroutines that wait.
type queue struct {
	wake func() // Ends the driver's wait.

	mutex  sync.Mutex
	calls  list.List
	paused map[*call]*time.Timer // Calls that let others pass. Their timers queue them again.
	closed bool
	parked bool // The driver waits, and must be woken for a new call.
}

// push reports whether the queue is still open.
func (q *queue) push(c *call) bool {
	q.mutex.Lock()
	if q.closed {
		q.mutex.Unlock()
		return false
	}
	q.appendAndUnlock(c)
	return true
}

func (q *queue) appendAndUnlock(c *call) {
	c.place = q.calls.PushBack(c)
	parked := q.parked
	q.parked = false
	q.mutex.Unlock()
	if parked {
		q.wake()
	}
}

// pushAfter queues a call again after a pause.
func (q *queue) pushAfter(c *call, pause time.Duration) {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	if q.paused == nil {
		q.paused = map[*call]*time.Timer{}
	}
	q.paused[c] = time.AfterFunc(pause, func() {
		q.mutex.Lock()
		if q.endPause(c) {
			q.appendAndUnlock(c)
		} else {
			q.mutex.Unlock()
		}
	})
}

// endPause reports whether the call was paused. The mutex must be held.
func (q *queue) endPause(c *call) bool {
	timer, ok := q.paused[c]
	if ok {
		timer.Stop()
		delete(q.paused, c)
	}
	return ok
}

// pop returns the oldest call, or nil.
func (q *queue) pop() *call {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	front := q.calls.Front()
	if front == nil {
		return nil
	}
	c := q.calls.Remove(front).(*call)
	c.place = nil
	return c
}

// remove reports whether the call was still queued, and so will never be sent.
func (q *queue) remove(c *call) bool {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	if c.place == nil {
		return q.endPause(c)
	}
	q.calls.Remove(c.place)
	c.place = nil
	return true
}

func (q *queue) len() int {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	return q.calls.Len()
}

// park reports whether the queue is empty. If so, the next push wakes the driver.
func (q *queue) park() bool {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	q.parked = q.calls.Len() == 0
	return q.parked
}

func (q *queue) close() {
	q.mutex.Lock()
	q.closed = true
	for c := range q.paused {
		q.endPause(c)
		c.place = q.calls.PushBack(c)
	}
	q.mutex.Unlock()
	q.wake()
}

func (q *queue) isClosed() bool {
	q.mutex.Lock()
	defer q.mutex.Unlock()
	return q.closed
}
