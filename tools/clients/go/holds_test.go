package dkc

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// enqueueCall starts any call, and waits until it is in the queue.
func enqueueCall[T any](m *manual, call func() (T, error)) (wait func() (T, error)) {
	var value T
	var err error
	before, done := m.driver.queue.len(), make(chan struct{})
	go func() {
		value, err = call()
		close(done)
	}()
	eventually(m.t, "the call was queued", func() bool { return m.driver.queue.len() > before })
	return func() (T, error) {
		<-done
		return value, err
	}
}

func TestEachHoldOfABatchHasItsOwnResult(t *testing.T) {
	counters := newNamespace(t, open(t, secure(t)), Max(10))
	holds, err := counters.ReserveMany(background, []Event{{"a", 6, "x"}, {"a", 5, "y"}, {"a", 7, "x"}, {"a", 4, "z"}}, time.Hour)
	equal(t, matches(t, err, ErrPartial, ErrOutOfBounds).Limit, Limit{Min: math.MinInt64, Max: 10, Held: 6})
	equal(t, holds, []HoldResult{{Held: 6, State: StateHeld}, {Code: ErrOutOfBounds, Held: 6, State: StateRefused}, {Code: ErrOtherContent}, {Held: 10, State: StateHeld}})
	equal(t, matches(t, failure(counters.Increment(background, "a", 1)), ErrRefused, ErrOutOfBounds).Limit.Held, 10)

	equal(t, must(counters.SettleMany(background, []Event{{"a", 20, "x"}, {"a", 20, "x"}})), []EventResult{{OK, 20, true}, {OK, 20, false}})
	equal(t, must(counters.LookupMany(background, []KeyID{{"a", "x"}, {"a", "z"}, {"a", ""}, {"b", "x"}})),
		[]HoldResult{{Count: 20, Held: 4, State: StateCounted}, {Count: 20, Held: 4, State: StateHeld}, {Count: 20, Held: 4, State: StateUnknown}, {}})
	equal(t, must(counters.ReleaseMany(background, []KeyID{{"a", "x"}, {"a", "z"}})), []Result{{Code: NoKey}, {Code: OK}})
}

func TestAnInvalidReserveHoldsNothing(t *testing.T) {
	client, key := open(t, plain(t)), unique()
	for _, ttl := range []time.Duration{0, -time.Second} {
		matches(t, failure(client.Reserve(background, key, 1, "x", ttl)), ErrInvalid)
	}
	for _, option := range []Option{Min(0), Saturate(), Local()} {
		matches(t, failure(client.Reserve(background, key, 1, "x", time.Hour, option)), ErrInvalid)
	}
	matches(t, failure(client.Reserve(background, key, 1, "x", 25*time.Hour)), ErrRefused, ErrTooLarge)
	matches(t, failure(client.ReserveMany(background, []Event{{key, 1, "x"}, {key, 0, "y"}}, time.Hour)), ErrInvalid)
	matches(t, failure(client.SettleMany(background, []Event{{key, 1, "x"}}, Max(5))), ErrInvalid)
	equal(t, must(client.Lookup(background, key, "x")), HoldResult{})
}

func TestCallersOfSharedHoldsGetTheirOwnOutcomes(t *testing.T) {
	m, key := openManual(t, plain(t)), unique()
	must(open(t, plain(t)).ReserveMany(background, []Event{{key + "r", 1, "held"}}, time.Hour))
	m.warmUp(m.Counters)
	reserve := func(amount int64, id string) func() (HoldResult, error) {
		return enqueueCall(m, func() (HoldResult, error) { return m.Reserve(background, key, amount, id, time.Hour, Max(10)) })
	}
	release := func(id string) func() (bool, error) {
		return enqueueCall(m, func() (bool, error) { return m.Release(background, key+"r", id) })
	}
	first, tooMuch, zero, noID, last := reserve(6, "x"), reserve(5, "y"), reserve(0, "z"), reserve(1, ""), reserve(4, "z")
	missing, held := release("missing"), release("held")
	m.driver.takeCalls()
	equal(t, len(m.driver.inFlight), 2)
	m.run()

	equal(t, must(first()), HoldResult{Held: 6, State: StateHeld})
	equal(t, matches(t, failure(tooMuch()), ErrRefused, ErrOutOfBounds).Limit.Held, 6)
	matches(t, failure(zero()), ErrInvalid)
	matches(t, failure(noID()), ErrRefused, ErrTooLarge)
	equal(t, must(last()), HoldResult{Held: 10, State: StateHeld})
	equal(t, []bool{must(missing()), must(held())}, []bool{false, true})
}

func TestManyCallersNeverPassTheQuota(t *testing.T) {
	counters := newNamespace(t, open(t, plain(t)), Max(1000))
	var ledger atomic.Int64
	var callers sync.WaitGroup
	for i := 0; i < 200; i++ {
		callers.Add(1)
		go func(id string, used int64) {
			defer callers.Done()
			hold, err := counters.Reserve(background, "a", 20, id, time.Hour)
			if errors.Is(err, ErrOutOfBounds) {
				return
			}
			if err != nil || hold.State != StateHeld || hold.Count+hold.Held > 1000 {
				t.Errorf("got %+v, %v", hold, err)
			}
			if _, isNew, err := counters.Settle(background, "a", used, id); err != nil || !isNew {
				t.Errorf("got %v, %v", isNew, err)
			}
			ledger.Add(used)
		}(fmt.Sprint(i), int64(11+i%10))
	}
	callers.Wait()
	equal(t, must(counters.Lookup(background, "a", "")), HoldResult{Count: ledger.Load()})
	equal(t, 50*11 <= ledger.Load() && ledger.Load() <= 1000, true)
}

func TestAForbiddenDecrementDoesNotFailOtherCallers(t *testing.T) {
	name, options := newNamespace(t, open(t, secure(t))).scope.namespace, secure(t)
	_, options.Token, _ = strings.Cut(strings.TrimSpace(cli(t, "user", "create", name, "--may", "increment", "-n", name, "--home", name, "-o", "csv")), ",")
	m := openManual(t, options)
	counters := m.Namespace(name)
	m.warmUp(counters)
	up, down := m.enqueue(background, counters, "a", 5), m.enqueue(background, counters, "a", -1)
	m.driver.takeCalls()
	equal(t, len(m.driver.inFlight), 1)
	m.run()
	equal(t, <-up, outcome{count: 5})
	matches(t, (<-down).err, ErrRefused, ErrForbidden)
}

func TestAForcedClosingEndsLiveHolds(t *testing.T) {
	client, then := open(t, plain(t)), time.Now().Add(-2*time.Hour)
	hour := newNamespace(t, client, ResetEvery(time.Hour, 5)).At(then)
	must(hour.Reserve(background, "a", 600, "x", time.Hour))
	check(t, client.ForceClosePeriods(background, hour.scope.namespace, then))
	_, _, err := hour.Settle(background, "a", 412, "x")
	matches(t, err, ErrRefused, ErrPeriodClosed)
}

func TestAClosedMonthIsListedAndRefusesWrites(t *testing.T) {
	client := open(t, plain(t))
	months := newNamespace(t, client, Calendar(Month, "", DefaultRetention))
	name, then := months.scope.namespace, time.Now().AddDate(0, -3, 0)
	start := must(months.At(then).Top(background, 1)).Since
	settings := func() NamespaceSettings {
		for _, found := range must(client.Namespaces(background)) {
			if found.Name == name {
				return found
			}
		}
		panic("the namespace is not listed")
	}

	matches(t, client.ClosePeriods(background, name, time.Time{}), ErrInvalid)
	check(t, client.ClosePeriods(background, name, then))
	matches(t, client.ReopenPeriod(background, name, time.Time{}), ErrInvalid)
	equal(t, settings(), NamespaceSettings{Name: name, Keep: 12, Unit: Month, Zone: "UTC", Min: math.MinInt64, Max: math.MaxInt64, ClosedThrough: start})
	matches(t, failure(months.At(then).Increment(background, "a", 1)), ErrRefused, ErrPeriodClosed)
	check(t, client.ReopenPeriod(background, name, then))
	equal(t, settings().Reopened, start)
}
