package dkc

import (
	"context"
	"fmt"
	"math"
	"os"
	"runtime"
	"runtime/pprof"
	"strings"
	"sync"
	"testing"
	"time"
)

func TestIncrementsShareABatchForEachShard(t *testing.T) {
	const calls = 200
	m, prefix := openManual(t, plain(t)), unique()
	m.warmUp(m.Counters)
	var results []<-chan outcome
	for i := 0; i < calls; i++ {
		results = append(results, m.enqueue(background, m.Counters, fmt.Sprint(prefix, i), int64(i)))
	}
	m.driver.takeCalls()
	shards := map[uint32]bool{}
	for _, g := range m.driver.inFlight {
		shard := m.driver.library.shardOf(&g[0].request)
		shards[shard] = true
		for _, c := range g {
			equal(t, m.driver.library.shardOf(&c.request), shard)
		}
	}
	if batches := len(m.driver.inFlight); batches != len(shards) || batches < 2 || batches > calls/4 {
		t.Fatalf("%d batches for %d shards", batches, len(shards))
	}
	m.run()
	for i, result := range results {
		equal(t, <-result, outcome{count: int64(i)})
	}
}

// A write that is cancelled shows whether it was sent: only then is its outcome unknown.
func TestSeveralCallsAreGatheredAndALoneCallIsNot(t *testing.T) {
	for _, calls := range []int{1, 3} {
		m, key := openManual(t, plain(t)), unique()
		m.warmUp(m.Counters)
		resume := pause(t)
		var results []<-chan outcome
		for i := 0; i < calls; i++ {
			results = append(results, m.enqueue(background, m.Counters, key, 1, Unshared()))
		}
		m.driver.takeCalls()
		for tag := range m.driver.inFlight {
			m.driver.library.cancel(tag)
		}
		m.run()
		want := ErrUnknown
		if calls > 1 {
			want = ErrUnreachable
		}
		for _, result := range results {
			matches(t, (<-result).err, want)
		}
		resume()
	}
}

func TestAnOldLibraryIsRefused(t *testing.T) {
	equal(t, matches(t, checkLibraryVersion(12_003), ErrFailed).Message, "libdkc 0.12.3 is too old; install 0.13.0 or later")
	check(t, checkLibraryVersion(minLibraryVersion))
	check(t, checkLibraryVersion(1_000_000))
}

func TestCallersOfASharedBatchGetTheirOwnOutcomes(t *testing.T) {
	name := newNamespace(t, open(t, plain(t)), Min(0)).scope.namespace
	m, key := openManual(t, plain(t)), unique()
	stock := m.Namespace(name)
	m.warmUp(stock)
	m.warmUp(m.Counters)
	ctx, cancel := context.WithCancel(background)
	defer cancel()
	first := m.enqueue(background, stock, key, 5)
	tooMuch := m.enqueue(background, stock, key, -9)
	cancelled := m.enqueue(ctx, stock, key, 10)
	last := m.enqueue(background, stock, key, -1)
	invalid := m.enqueue(background, stock, "", 1)
	elsewhere := m.enqueue(background, m.Counters, key, 7)
	overflow := m.enqueue(background, m.Counters, key, math.MaxInt64)
	unshared := m.enqueue(background, stock, key, 0, Unshared())
	m.driver.takeCalls()
	equal(t, len(m.driver.inFlight), 3)
	cancel()
	unknown := matches(t, (<-cancelled).err, ErrUnknown, context.Canceled)
	// With the id, this caller could fence the increments of the other callers.
	equal(t, unknown.RequestID, "")
	matches(t, failure(unknown.Wait(ctx)), ErrUnknown, context.Canceled)
	m.run()

	equal(t, <-first, outcome{count: 5})
	refused := <-tooMuch
	equal(t, matches(t, refused.err, ErrRefused, ErrOutOfBounds).Limit, Limit{Min: 0, Max: math.MaxInt64})
	equal(t, refused.count, 5)
	equal(t, must(unknown.Wait(background)), []Result{{Count: 15}})
	equal(t, <-last, outcome{count: 14})
	matches(t, (<-invalid).err, ErrRefused, ErrTooLarge)
	equal(t, <-elsewhere, outcome{count: 7})
	matches(t, (<-overflow).err, ErrRefused, ErrOverflow)
	check(t, (<-unshared).err)
}

func TestAnOutageInASharedBatchIsNotARefusal(t *testing.T) {
	shared := reply{results: []Result{{Code: ErrUnavailable}, {Code: ErrOutOfBounds}}}
	matches(t, shared.part(0).failure, ErrUnreachable, ErrUnavailable)
	matches(t, shared.part(1).failure, ErrRefused, ErrOutOfBounds)
}

func TestAMissingMajorityIsNotARefusal(t *testing.T) {
	options, key := plain(t), unique()
	// Long enough for the last node to report the outage.
	options.Timeout = 8 * time.Second
	client := open(t, options)
	control(t, "kill-majority plain")
	_, err := client.Increment(background, key, 1)
	control(t, "restart plain")
	matches(t, err, ErrUnreachable)
	equal(t, must(open(t, plain(t)).Get(background, key)), 0)
}

func TestASharedBatchOfTheLongestKeysFitsIntoARequest(t *testing.T) {
	const calls = maxSharedKeys + 100
	m, key := openManual(t, plain(t)), (unique() + strings.Repeat("k", MaxKeyBytes))[:MaxKeyBytes]
	m.warmUp(m.Counters)
	var results []<-chan outcome
	for i := 0; i < calls; i++ {
		results = append(results, start(background, m.Counters, key, 1))
	}
	eventually(t, "all calls were queued", func() bool { return m.driver.queue.len() == calls })
	m.run()
	for _, result := range results {
		check(t, (<-result).err)
	}
	equal(t, must(m.Get(background, key)), calls)
}

func TestACallThatIsCancelledInTheQueueIsNeverSent(t *testing.T) {
	m, key := openManual(t, plain(t)), unique()
	ctx, cancel := context.WithCancel(background)
	queued := m.enqueue(ctx, m.Counters, key, 1)
	cancel()
	matches(t, (<-queued).err, ErrUnreachable, context.Canceled)
	equal(t, m.driver.queue.len(), 0)
	m.run()
	matches(t, failure(m.Increment(ctx, key, 1)), ErrUnreachable, context.Canceled)
	equal(t, must(m.Increment(background, key, 5)), 5)
}

func TestCallsWaitWhileTheLibraryIsFull(t *testing.T) {
	options, key := plain(t), unique()
	options.MaxRequests = 2
	client := open(t, options)
	var results []<-chan outcome
	for i := 0; i < 50; i++ {
		results = append(results, start(background, client.Counters, key, 1, Unshared()), start(background, client.Counters, key, 1))
	}
	for _, result := range results {
		check(t, (<-result).err)
	}
	equal(t, must(client.Get(background, key)), 100)
}

// checkResolution checks that a key has the count if the write is resolved as applied, and else none.
func checkResolution(t *testing.T, unknown *Error, key string, count int64) {
	t.Helper()
	client := open(t, plain(t))
	equal(t, strings.Contains(unknown.Error(), unknown.RequestID), false)
	if fate := must(client.Resolve(background, unknown.RequestID)).Fate; fate != Applied {
		equal(t, fate, NotApplied)
		count = 0
	}
	equal(t, must(client.Get(background, key)), count)
}

func TestATimeoutGivesEachCallerAnIDToResolve(t *testing.T) {
	options, key := plain(t), unique()
	options.Timeout = 2 * time.Second
	m := openManual(t, options)
	m.warmUp(m.Counters)
	resume := pause(t)
	first, second := m.enqueue(background, m.Counters, key, 1), m.enqueue(background, m.Counters, key, 2)
	m.run()
	ctx, cancel := context.WithTimeout(background, 10*time.Millisecond)
	defer cancel()
	matches(t, failure(m.Get(ctx, key)), ErrUnreachable, context.DeadlineExceeded)
	unknown := matches(t, (<-first).err, ErrUnknown)
	equal(t, matches(t, (<-second).err, ErrUnknown).RequestID, unknown.RequestID)
	equal(t, unknown.Shared, true)
	equal(t, failure(unknown.Wait(background)), error(unknown))
	resume()
	checkResolution(t, unknown, key, 3)
}

func TestResolveFindsThatAnIncrementWasRefused(t *testing.T) {
	m, key := openManual(t, plain(t)), unique()
	m.warmUp(m.Counters)
	refused := m.enqueue(background, m.Counters, key, 1, Max(0))
	m.driver.takeCalls()
	// The request ends before its reply is read.
	m.driver.library.cancel(m.driver.lastTag)
	m.run()
	resolution := must(m.Resolve(background, matches(t, (<-refused).err, ErrUnknown).RequestID))
	if resolution.Fate != NotApplied {
		equal(t, resolution, Resolution{Fate: Applied, Refused: 1})
	}
}

func TestCloseEndsAllCalls(t *testing.T) {
	options, key := plain(t), unique()
	options.MaxRequests = 1
	m := openManual(t, options)
	m.warmUp(m.Counters)
	resume := pause(t)
	sent, held := m.enqueue(background, m.Counters, key, 1, Unshared()), m.enqueue(background, m.Counters, key, 10, Unshared())
	queued := m.enqueue(background, m.Counters, key, 100)
	m.driver.work()
	m.run()
	check(t, m.Close())
	unknown := matches(t, (<-sent).err, ErrUnknown, ErrClosed)
	matches(t, (<-held).err, ErrUnreachable, ErrClosed)
	matches(t, (<-queued).err, ErrUnreachable, ErrClosed)
	matches(t, failure(m.Get(background, key)), ErrUnreachable, ErrClosed)
	resume()
	checkResolution(t, unknown, key, 1)
}

func TestCloseUnderLoadLeavesNothingBehind(t *testing.T) {
	// The first client also makes Go create its poller.
	check(t, must(Open(plain(t))).Close())
	descriptors := func() int { return len(must(os.ReadDir("/proc/self/fd"))) }
	files, goroutines := descriptors(), runtime.NumGoroutine()
	for round := 0; round < 5; round++ {
		client, key := must(Open(plain(t))), unique()
		var callers sync.WaitGroup
		for i := 0; i < 20; i++ {
			callers.Add(1)
			go func() {
				defer callers.Done()
				for count, err := int64(0), error(nil); err == nil && count < 100; {
					count, err = client.Increment(background, key, 1)
				}
				client.Close()
			}()
		}
		callers.Wait()
	}
	eventually(t, "the goroutines ended", func() bool { return runtime.NumGoroutine() <= goroutines })
	if now := descriptors(); now > files {
		t.Fatalf("%d descriptors are open, %d were before", now, files)
	}
}

func TestWaitingGoroutinesHoldNoThreads(t *testing.T) {
	const calls = 2000
	m, key := openManual(t, plain(t)), unique()
	m.warmUp(m.Counters)
	threads := pprof.Lookup("threadcreate")
	before := threads.Count()
	resume := pause(t)
	var results []<-chan outcome
	for i := 0; i < calls; i++ {
		results = append(results, start(background, m.Counters, key, 1))
	}
	eventually(t, "all calls were queued", func() bool { return m.driver.queue.len() == calls })
	m.run()
	eventually(t, "all calls were submitted", func() bool { return m.driver.queue.len() == 0 })
	resume()
	for _, result := range results {
		check(t, (<-result).err)
	}
	if created := threads.Count() - before; created > runtime.GOMAXPROCS(0)+8 {
		t.Fatalf("%d calls created %d threads", calls, created)
	}
}
