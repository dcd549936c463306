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

// overQuota returns a client with two places, and a namespace that refuses new keys until lift is called.
func overQuota(t *testing.T) (client *Client, full Counters, lift func()) {
	options := secure(t)
	admin := open(t, options)
	if admin.driver.library.timeout == 0 {
		t.Skip("this library lets no call pass")
	}
	full = newNamespace(t, admin)
	name := full.scope.namespace
	must(full.Increment(background, "known", 1))
	cli(t, "cluster", "set", "--memory-quota", name+"=1B")
	lift = func() { cli(t, "cluster", "set", "--memory-quota", name+"=none") }
	t.Cleanup(lift)
	// All keys are refused once each node has measured the namespace.
	refused := 0
	eventually(t, "the quota was reached", func() bool {
		if refused++; failure(full.Throttle(background, unique(), Bucket{Rate: 1, Per: time.Hour, Burst: 1}, 1)) == nil {
			refused = 0
		}
		return refused == 100
	})
	options.MaxRequests = 2
	client = open(t, options)
	return client, client.Namespace(name), lift
}

// startWaiting starts a write that takes the only place for requests that wait.
func startWaiting(client *Client, full Counters) <-chan outcome {
	first := start(background, full, "new", 1)
	// More than a session's window holds, so these end only after the client has seen the refusal.
	for key, i := unique(), 0; i < 24; i++ {
		increments := make([]Increment, MaxBatchKeys)
		for j := range increments {
			increments[j] = Increment{Key: key, Delta: 1}
		}
		must(client.IncrementMany(background, increments))
	}
	return first
}

func TestCallsThatWouldWaitLetOthersPass(t *testing.T) {
	client, full, lift := overQuota(t)
	equal(t, must(full.Get(background, "known")), 1)
	first := startWaiting(client, full)
	ctx, cancel := context.WithCancel(background)
	second, cancelled := start(background, full, "new", 10), start(ctx, full, "new", 100)
	eventually(t, "both calls paused", func() bool { return pausedCalls(client) == 2 })
	equal(t, must(full.Get(background, "known")), 1)
	equal(t, must(client.Increment(background, unique(), 1)), 1)

	// The call is unknown only if the driver had just taken it from the queue.
	cancel()
	left := (<-cancelled).err.(*Error)
	lift()
	check(t, (<-first).err)
	check(t, (<-second).err)
	want := int64(11)
	if left.Kind == ErrUnknown {
		check(t, failure(left.Wait(background)))
		want += 100
	}
	equal(t, must(full.Get(background, "new")), want)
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

func TestARefusedBatchGivesItsCallsNoSecondFullTimeout(t *testing.T) {
	for millis, want := range map[time.Duration]time.Duration{0: 0, 200: 200, 1000: 500, 16000: 4000} {
		equal(t, resendTimeout(millis*time.Millisecond), want*time.Millisecond)
	}

	// The time runs from the refusal, even for a call that has to wait for room.
	var d driver
	d.library.timeout = 4 * time.Hour
	d.finish(group{{}, {}}, reply{failure: &Error{Kind: ErrRefused, Code: ErrMemoryFull}})
	equal(t, len(d.ready), 2)
	for _, g := range d.ready {
		g[0].expiry.Stop()
		equal(t, time.Until(g[0].deadline).Round(time.Hour), time.Hour)
	}
}

func TestCloseEndsCallsThatLetOthersPass(t *testing.T) {
	client := open(t, plain(t))
	c := &call{done: make(chan struct{})}
	client.driver.queue.pushAfter(c, time.Hour)
	check(t, client.Close())
	<-c.done
	matches(t, c.reply.err(), ErrUnreachable, ErrClosed)
}
