package dkc

// requests.txt has the rules for single calls.

import (
	"math"
	"strings"
	"testing"
	"time"
)

// newMetered returns the current month of a namespace. The limits are 100 for a, 10 for a/x, and 50
// for other groups.
func newMetered(t *testing.T, client *Client) Counters {
	tokens := newNamespace(t, client, Calendar(Month, "", 1), Metered(), Max(50))
	t.Cleanup(func() { check(t, client.DropNamespace(background, tokens.scope.namespace)) })
	limits := client.Namespace(tokens.scope.namespace + ":limits")
	must(limits.Set(background, "a", 100))
	must(limits.Set(background, "a/x", 10))
	return tokens.At(time.Now())
}

// refusalsOf returns the refusals of an error, without the end of their period.
func refusalsOf(e *Error) (refusals []Refusal) {
	for _, refusal := range e.Refusals {
		refusal.Limit.ResetsAt = time.Time{}
		refusals = append(refusals, refusal)
	}
	return refusals
}

func refusal(position int, key string, limit, held int64) Refusal {
	return Refusal{Position: position, Key: key, Limit: Limit{Min: math.MinInt64, Max: limit, Held: held}}
}

func TestTheListOfNamespacesSaysWhichLiveInOneShard(t *testing.T) {
	client := open(t, plain(t))
	name, found := newNamespace(t, client, OneShard()).scope.namespace, []bool{}
	for _, settings := range must(client.Namespaces(background)) {
		if settings.Name == name {
			found = append(found, settings.OneShard)
		}
	}
	equal(t, found, []bool{true})
}

func TestTheListOfNamespacesHasTheirRoles(t *testing.T) {
	client := open(t, plain(t))
	name, roles := newMetered(t, client).scope.namespace, map[string]Role{}
	for _, settings := range must(client.Namespaces(background)) {
		if strings.HasPrefix(settings.Name, name) {
			roles[strings.TrimPrefix(settings.Name, name)] = settings.Role
		}
	}
	equal(t, roles, map[string]Role{"": RoleMetered, ":limits": RoleLimits, ":topups": RoleTopUps})
}

func TestAHoldRemembersItsKeysItsIDAndItsTime(t *testing.T) {
	month := newMetered(t, open(t, secure(t)))
	earlier := month.At(time.Now().AddDate(0, 0, -time.Now().UTC().Day()))
	hold := must(earlier.Hold(background, "a", 9, "1", time.Hour, Also("a/x"), Max(80), IDTTL(time.Hour)))
	equal(t, hold.HoldResult, HoldResult{Held: 9, State: StateHeld})
	e := matches(t, failure(earlier.Hold(background, "a", 2, "2", time.Hour, Also("a/y", "a/x"))), ErrRefused, ErrOutOfBounds)
	equal(t, []any{e.Key, e.Limit.Max, e.Limit.Held, strings.HasPrefix(e.Message, "a/x: ")}, []any{"a/x", int64(10), int64(9), true})

	count, isNew, err := hold.Settle(background, 4)
	equal(t, outcome{count, isNew, err}, outcome{4, true, nil})
	equal(t, must(earlier.Lookup(background, "a/x", "1")), HoldResult{Count: 4, State: StateCounted})
	equal(t, must(month.Lookup(background, "a/x", "1")), HoldResult{Limit: 10, HasLimit: true})
	equal(t, must(earlier.Hold(background, "a", 9, "1", time.Hour, Also("a/x"))).State, StateCounted)

	hold = must(earlier.Hold(background, "a", 6, "3", time.Hour, Also("a/x")))
	equal(t, []bool{must(hold.Release(background)), must(hold.Release(background))}, []bool{true, false})
	equal(t, must(earlier.Holds(background, "a/x")), nil)
}

func TestAHandleReleasesAllHoldsOfItsCall(t *testing.T) {
	client := open(t, plain(t))
	month := newMetered(t, client)
	must(month.ReserveMany(background, []Event{{"a", 2, "1"}, {"a", 5, "2"}}, time.Hour, AlsoEach([]string{"a/x"}, []string{"a/x"})))
	holds := must(month.Holds(background, "a/x"))
	equal(t, []any{len(holds), holds[0].Amount + holds[1].Amount, holds[1].Deadline.After(time.Now())}, []any{2, int64(7), true})
	equal(t, must(month.ReleaseHandle(background, "a/x", holds[1].Handle)), true)
	equal(t, must(month.ReleaseHandle(background, "a/x", holds[1].Handle)), false)
	equal(t, must(month.Holds(background, "a")), holds[:1])
	equal(t, must(month.Usage(background, "a/")), []KeyUsage{{"a/x", 0, holds[0].Amount, 10, true}})

	// Two limits, and no count.
	equal(t, must(client.Namespace(month.scope.namespace).Erase(background, "a")), 2)
	equal(t, must(month.Holds(background, "a/x")), nil)
}

func TestEachCallOfABatchNamesItsKeyWithoutRoom(t *testing.T) {
	month := newMetered(t, open(t, plain(t)))
	events := []Event{{"a", 7, "1"}, {"b", 51, "2"}, {"a", 4, "3"}}
	also := AlsoEach([]string{"a/x"}, nil, []string{"a/y", "a/x"})
	err := failure(month.ReserveMany(background, events, time.Hour, also))
	equal(t, refusalsOf(matches(t, err, ErrPartial, ErrOutOfBounds)), []Refusal{refusal(1, "b", 50, 0), refusal(2, "a/x", 10, 7)})
	equal(t, must(month.ReleaseMany(background, []KeyID{{"a", "1"}, {"b", "2"}, {"a", "3"}}, also)), []Result{{}, {Code: NoKey}, {Code: NoKey}})

	results, err := month.IncrementEvents(background, events, also)
	equal(t, results, []EventResult{{OK, 7, true}, {ErrOutOfBounds, 0, true}, {ErrOutOfBounds, 7, true}})
	equal(t, refusalsOf(matches(t, err, ErrPartial)), []Refusal{refusal(1, "b", 50, 0), refusal(2, "a/x", 10, 0)})

	err = failure(month.IncrementMany(background, []Increment{{"a", 94}, {"b", 51}}))
	equal(t, refusalsOf(matches(t, err, ErrRefused)), []Refusal{refusal(0, "a", 100, 0), refusal(1, "b", 50, 0)})
}

func TestACallThatOmitsAKeyIsRefusedWithItsCodeAndAdvice(t *testing.T) {
	month := newMetered(t, open(t, plain(t)))
	for _, err := range []error{
		failure(month.Increment(background, "a/x", 1)),
		failure(month.Set(background, "a/x", 1)),
		failure(month.Hold(background, "a/x", 1, "1", time.Hour)),
	} {
		equal(t, strings.Contains(matches(t, err, ErrRefused, ErrOmitsGroup).Message, "link both keys"), true)
	}

	must(month.Hold(background, "a", 9, "held", time.Hour, Also("a/x")))
	e := matches(t, failure(month.Release(background, "a", "held")), ErrRefused, ErrOmitsHeldKey)
	equal(t, strings.Contains(e.Message, "repeat all keys"), true)
	results, err := month.IncrementEvents(background, []Event{{"b", 1, "2"}, {"a/x", 1, "2"}, {"a", 1, "held"}})
	matches(t, err, ErrPartial, ErrOmitsGroup)
	equal(t, []Code{results[0].Code, results[1].Code, results[2].Code}, []Code{OK, ErrOmitsGroup, ErrOmitsHeldKey})
}

func TestAnUnlimitedNamespaceLetsAnyCustomerCount(t *testing.T) {
	credit := newNamespace(t, open(t, plain(t)), Metered(), Max(Unlimited))
	equal(t, must(credit.Increment(background, "a", 5000)), 5000)
}

func TestLinkedCallsShareABatchAndAnInvalidOneFailsAlone(t *testing.T) {
	m := openManual(t, plain(t))
	month := newMetered(t, open(t, plain(t)))
	month.driver = m.driver
	m.warmUp(month)
	reserve := func(amount int64, id string, also ...string) func() (HoldResult, error) {
		return enqueueCall(m, func() (HoldResult, error) {
			return month.Reserve(background, "a", amount, id, time.Hour, Also(also...))
		})
	}

	first, refused, last := reserve(7, "1", "a/y", "a/x"), reserve(4, "2", "a/z", "a/x"), reserve(4, "3", "a/y")
	m.driver.takeCalls()
	equal(t, len(m.driver.inFlight), 1)
	eventually(t, "the batch ended", func() bool { return !m.driver.work() && len(m.driver.inFlight) == 0 })
	equal(t, []int64{must(first()).Held, must(last()).Held}, []int64{7, 11})
	equal(t, refusalsOf(matches(t, failure(refused()), ErrRefused, ErrOutOfBounds)), []Refusal{refusal(0, "a/x", 10, 7)})

	invalid, valid := reserve(1, "4", "b/x"), reserve(1, "5", "a/x")
	m.run()
	matches(t, failure(invalid()), ErrInvalid)
	equal(t, must(valid()).Held, 12)
}

func TestInvalidMeteringArgumentsChangeNothing(t *testing.T) {
	client := open(t, plain(t))
	month, two := newMetered(t, client), []Event{{"a", 1, "1"}, {"a", 1, "2"}}
	_, _, withoutHold := Hold{}.Settle(background, 1)
	for _, err := range []error{
		withoutHold,
		failure(month.Increment(background, "a", 1, Also("a/x"))),
		failure(month.IncrementEvents(background, two, Also("a/x"))),
		failure(month.IncrementEvents(background, two, AlsoEach(nil, []string{"b"}))),
		failure(month.Reserve(background, "a", 1, "1", time.Hour, Also("a/x"), Also("a/y"))),
		failure(month.Reserve(background, "a", 1, "1", time.Hour, Above(1))),
		failure(month.Usage(background, "", Above(-1))),
		failure(month.ReleaseHandle(background, "a", "")),
		failure(month.Erase(background, "a")),
	} {
		matches(t, err, ErrInvalid)
	}
	equal(t, must(month.Usage(background, "")), []KeyUsage{{"a", 0, 0, 100, true}, {"a/x", 0, 0, 10, true}})
}
