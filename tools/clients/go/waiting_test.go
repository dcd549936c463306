package dkc

import (
	"context"
	"os"
	"testing"
	"time"
)

func pausedCalls(client *Client) int {
	queue := &client.driver.queue
	queue.mutex.Lock()
	defer queue.mutex.Unlock()
	return len(queue.paused)
}

// startMixed starts a batch that is partly applied at the quota. Such a write cannot give way to other calls.
func startMixed(ctx context.Context, q quota, full Counters, delta int64) <-chan error {
	done := make(chan error, 1)
	go func() {
		done <- failure(full.IncrementMany(ctx, []Increment{{"known", delta}, {q.newElsewhere, delta}}))
	}()
	return done
}

func TestCallsThatWouldWaitLetOthersPass(t *testing.T) {
	q := reachQuota(t)
	client, full := q.open(2)

	// The first batch takes the only slot for stalled requests.
	first := startMixed(background, q, full, 1)
	eventually(t, "the batch was partly applied", func() bool { return must(full.Get(background, "known")) == 1 })
	// More than a session's window holds, so these end only after the client has seen the refusal.
	for key, i := unique(), 0; i < 12; i++ {
		increments := make([]Increment, MaxBatchKeys)
		for j := range increments {
			increments[j] = Increment{Key: key, Delta: 1}
		}
		must(client.IncrementMany(background, increments))
	}

	ctx, cancel := context.WithCancel(background)
	second, cancelled := startMixed(background, q, full, 10), startMixed(ctx, q, full, 100)
	eventually(t, "both calls paused", func() bool { return pausedCalls(client) == 2 })
	equal(t, must(full.Get(background, "known")), 1)
	equal(t, must(client.Increment(background, unique(), 1)), 1)

	// The call is unknown only if the driver had just taken it from the queue.
	cancel()
	left := (<-cancelled).(*Error)
	q.lift()
	check(t, <-first)
	check(t, <-second)
	want := int64(11)
	if left.Kind == ErrUnknown {
		check(t, failure(left.Wait(background)))
		want += 100
	}
	equal(t, must(full.Get(background, q.newElsewhere)), want)
}

func TestOnlyCallsThatHaveLetOthersPassTimeOutWaitingForRoom(t *testing.T) {
	options := plain(t)
	options.MaxRequests = 1
	client, key := openManual(t, options), unique()
	client.warmUp(client.Counters)
	resume := pause(t)
	inFlight := client.enqueue(background, client.Counters, key, 1)
	client.driver.work()

	// Only the calls that let others pass get this timeout, so the one slot stays taken.
	// The first of them waits in the driver, and the others wait in the queue.
	client.driver.library.timeout = 200 * time.Millisecond
	var yielded []<-chan outcome
	for i := 0; i < 3; i++ {
		yielded = append(yielded, client.enqueue(background, client.Counters, key, 100))
	}
	for range yielded {
		client.driver.letOthersPass(client.driver.queue.pop())
	}
	eventually(t, "the pauses ended", func() bool { return pausedCalls(client.Client) == 0 })
	ordinary := start(background, client.Counters, key, 10)
	client.run()
	for _, done := range yielded {
		matches(t, (<-done).err, ErrUnreachable, os.ErrDeadlineExceeded)
	}
	equal(t, len(inFlight)+len(ordinary), 0)

	resume()
	check(t, (<-inFlight).err)
	check(t, (<-ordinary).err)
	equal(t, must(client.Get(background, key)), 11)
}

func TestCloseEndsCallsThatLetOthersPass(t *testing.T) {
	client := open(t, plain(t))
	c := &call{done: make(chan struct{})}
	client.driver.queue.pushAfter(c, time.Hour)
	check(t, client.Close())
	<-c.done
	matches(t, c.reply.err(), ErrUnreachable, ErrClosed)
}
