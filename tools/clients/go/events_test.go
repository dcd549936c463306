package dkc

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

func TestEachEventOfABatchHasItsOwnResult(t *testing.T) {
	counters := newNamespace(t, open(t, secure(t)), Max(10))
	events := []Event{{"a", 8, "x\x001"}, {"a", 8, "x\x001"}, {"a", 1, "x\x002"}, {"a", 3, "y"}, {"a", 3, "y"}, {"a", 1, "y"}}
	results, err := counters.IncrementEvents(background, events, Min(0))
	equal(t, matches(t, err, ErrPartial, ErrOutOfBounds).Limit, Limit{Min: 0, Max: 10})
	equal(t, results, []EventResult{
		{OK, 8, true}, {OK, 8, false}, {OK, 9, true},
		{ErrOutOfBounds, 9, true}, {ErrOutOfBounds, 9, false}, {ErrOtherContent, 0, false},
	})
}

func TestAnInvalidEventCountsNothing(t *testing.T) {
	client, key := open(t, plain(t)), unique()
	for _, id := range []string{"", strings.Repeat("x", MaxIDBytes+1)} {
		matches(t, failure(client.IncrementEvents(background, []Event{{key, 1, "x"}, {key, 1, id}})), ErrRefused, ErrTooLarge)
		matches(t, failure(client.IncrementEvents(background, []Event{{key, 1, id}})), ErrRefused, ErrTooLarge)
	}
	for _, option := range []Option{IDTTL(0), IDTTL(math.MaxInt64), TTL(time.Hour), Saturate()} {
		matches(t, failure(client.IncrementEvents(background, []Event{{key, 1, "x"}}, option)), ErrInvalid)
	}
	matches(t, failure(client.IncrementEvents(background, []Event{{key, 1, "x"}}, IDTTL(36*24*time.Hour))), ErrRefused, ErrTooLarge)
	matches(t, failure(client.Increment(background, key, 1, IDTTL(time.Hour))), ErrInvalid)
	equal(t, must(client.Get(background, key)), 0)
}

func TestAnOldEventIsRefusedOnceItsIDIsForgotten(t *testing.T) {
	counters := newNamespace(t, open(t, plain(t)), ResetEvery(time.Hour, 3)).At(time.Now().Add(-2 * time.Hour))
	eventually(t, "the id is swept", func() bool {
		_, _, err := counters.IncrementOnce(background, "a", 5, "x", IDTTL(time.Second))
		return errors.Is(err, ErrTooOld)
	})
	equal(t, must(counters.Get(background, "a")), 5)
}

func TestAnEventIsNewForOneOfManyCallers(t *testing.T) {
	clients, key := []*Client{open(t, plain(t)), open(t, sharingEvents(plain(t)))}, unique()
	var news atomic.Int64
	var callers sync.WaitGroup
	for i := 0; i < 64; i++ {
		callers.Add(1)
		go func(client *Client) {
			defer callers.Done()
			if count, isNew, err := client.IncrementOnce(background, key, 5, "x"); err != nil || count != 5 {
				t.Errorf("got %d, %v", count, err)
			} else if isNew {
				news.Add(1)
			}
		}(clients[i%len(clients)])
	}
	callers.Wait()
	equal(t, news.Load(), 1)
}

func TestEventsShareABatchOnlyWithTheOption(t *testing.T) {
	for requests, options := range map[int]Options{3: plain(t), 1: sharingEvents(plain(t))} {
		m, key := openManual(t, options), unique()
		m.warmUp(m.Counters)
		for _, id := range []string{"x", "y", "z"} {
			m.enqueueEvent(background, m.Counters, Event{key, 1, id})
		}
		m.driver.takeCalls()
		equal(t, len(m.driver.inFlight), requests)
	}
}

func TestCallersOfSharedEventsGetTheirOwnOutcomes(t *testing.T) {
	name := newNamespace(t, open(t, plain(t)), Max(20)).scope.namespace
	m := openManual(t, sharingEvents(plain(t)))
	stock := m.Namespace(name)
	m.warmUp(stock)
	ctx, cancel := context.WithCancel(background)
	defer cancel()
	enqueue := func(delta int64, id string) <-chan outcome {
		return m.enqueueEvent(background, stock, Event{"a", delta, id})
	}
	first, twice, otherDelta := enqueue(5, "x"), enqueue(5, "x"), enqueue(6, "x")
	tooMuch, tooMuchTwice := enqueue(16, "large"), enqueue(16, "large")
	cancelled := m.enqueueEvent(ctx, stock, Event{"a", 10, "cancelled"})
	invalid := []<-chan outcome{
		enqueue(1, ""),
		enqueue(1, strings.Repeat("x", MaxIDBytes+1)),
		m.enqueueEvent(background, stock, Event{"", 1, "y"}),
		m.enqueueEvent(background, stock, Event{strings.Repeat("a", MaxKeyBytes+1), 1, "y"}),
	}
	last := enqueue(1, "longer than the others")
	m.driver.takeCalls()
	equal(t, len(m.driver.inFlight), 1)
	cancel()
	unknown := matches(t, (<-cancelled).err, ErrUnknown, context.Canceled)
	m.run()

	equal(t, <-first, outcome{count: 5, isNew: true})
	equal(t, <-twice, outcome{count: 5})
	matches(t, (<-otherDelta).err, ErrRefused, ErrOtherContent)
	for isNew, result := range map[bool]outcome{true: <-tooMuch, false: <-tooMuchTwice} {
		equal(t, matches(t, result.err, ErrRefused, ErrOutOfBounds).Limit.Max, 20)
		equal(t, result, outcome{5, isNew, result.err})
	}
	equal(t, must(unknown.Wait(background)), []Result{{Count: 15}})
	for _, result := range invalid {
		matches(t, (<-result).err, ErrRefused, ErrTooLarge)
	}
	equal(t, <-last, outcome{count: 16, isNew: true})

	// Each id was sent as it was given.
	equal(t, <-startEvent(background, stock, Event{"a", 1, "longer than the others"}), outcome{count: 16})
}

func TestOnlyEventsWithTheSameOptionsShareABatch(t *testing.T) {
	m, key := openManual(t, sharingEvents(plain(t))), unique()
	m.warmUp(m.Counters)
	// Each list of options gets two events.
	enqueue := func(lists ...[]Option) (results []<-chan outcome) {
		for _, options := range append(lists, lists...) {
			event := Event{key, 1, fmt.Sprint(m.driver.queue.len())}
			results = append(results, m.enqueueEvent(background, m.Counters, event, options...))
		}
		return results
	}
	shared := [][]Option{nil, {Min(0)}, {Min(1)}, {Max(100)}, {Max(101)}, {IDTTL(time.Hour)}}
	valid, unshared := enqueue(shared...), enqueue([]Option{Unshared()})
	refused := enqueue([]Option{Max(0)})
	invalid := enqueue([]Option{TTL(time.Hour)}, []Option{Last(time.Hour)}, []Option{Saturate()})
	increment := m.enqueue(background, m.Counters, key, 1)
	m.driver.takeCalls()
	equal(t, len(m.driver.inFlight), len(shared)+len(unshared)+2)
	m.run()

	for _, result := range append(append(valid, unshared...), increment) {
		check(t, (<-result).err)
	}
	for _, result := range refused {
		matches(t, (<-result).err, ErrRefused, ErrOutOfBounds)
	}
	for _, result := range invalid {
		matches(t, (<-result).err, ErrInvalid)
	}
	equal(t, must(m.Get(background, key)), int64(len(valid)+len(unshared)+1))
}

func TestSharedEventsCountInThePeriodsOfTheirTimes(t *testing.T) {
	client := open(t, plain(t))
	created := newNamespace(t, client, ResetEvery(366*24*time.Hour, 2))
	since := must(created.Top(background, 1)).Since
	times := []time.Time{since, since.Add(-time.Second)}

	m := openManual(t, sharingEvents(plain(t)))
	counters := Counters{driver: m.driver, scope: created.scope}
	m.warmUp(counters)
	var results []<-chan outcome
	for i, at := range append(times, times...) {
		results = append(results, m.enqueueEvent(background, counters.At(at), Event{"a", 1 << i, fmt.Sprint(i)}))
	}
	m.driver.takeCalls()
	equal(t, len(m.driver.inFlight), len(times))
	m.run()

	for _, result := range results {
		check(t, (<-result).err)
	}
	equal(t, must(created.At(times[0]).Get(background, "a")), 1+4)
	equal(t, must(created.At(times[1]).Get(background, "a")), 2+8)
}

func TestASharedBatchOfTheLongestEventsFitsIntoARequest(t *testing.T) {
	const calls = maxSharedKeys + 100
	m, key := openManual(t, sharingEvents(plain(t))), (unique() + strings.Repeat("k", MaxKeyBytes))[:MaxKeyBytes]
	m.warmUp(m.Counters)
	var results []<-chan outcome
	for i := 0; i < calls; i++ {
		results = append(results, startEvent(background, m.Counters, Event{key, 1, fmt.Sprintf("%0*d", MaxIDBytes, i)}))
	}
	eventually(t, "all calls were queued", func() bool { return m.driver.queue.len() == calls })
	m.run()
	for _, result := range results {
		check(t, (<-result).err)
	}
	equal(t, must(m.Get(background, key)), calls)
}

func TestAfterARefusalForMemoryADuplicateGetsItsReply(t *testing.T) {
	m, key := openManual(t, sharingEvents(plain(t))), unique()
	must(open(t, plain(t)).IncrementEvents(background, []Event{{key, 1, "old"}}))
	old := m.enqueueEvent(background, m.Counters, Event{key, 1, "old"})
	fresh := m.enqueueEvent(background, m.Counters, Event{key, 1, "fresh"})
	refusal := reply{failure: &Error{Kind: ErrRefused, Code: ErrMemoryFull}}
	shared := group{m.driver.queue.pop(), m.driver.queue.pop()}
	shared[0].submitted = time.Now()
	m.driver.finish(shared, refusal)
	m.run()
	duplicate := <-old
	check(t, duplicate.err)
	equal(t, duplicate.isNew, false)
	equal(t, <-fresh, outcome{count: 2, isNew: true})
}

func TestANamespaceHasAnIDTTL(t *testing.T) {
	client := open(t, plain(t))
	name := newNamespace(t, client, IDTTL(time.Hour)).scope.namespace
	idTTL := func() time.Duration {
		for _, found := range must(client.Namespaces(background)) {
			if found.Name == name {
				return found.IDTTL
			}
		}
		panic("the namespace is not listed")
	}
	equal(t, idTTL(), time.Hour)
	check(t, client.SetNamespace(background, name, IDTTL(24*time.Hour)))
	equal(t, idTTL(), 0)
}
