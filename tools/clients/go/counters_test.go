package dkc

import (
	"errors"
	"math"
	"net"
	"os"
	"strings"
	"testing"
	"time"
)

func TestIncrementsAreReadBackAndDeleted(t *testing.T) {
	client := open(t, plain(t))
	key, missing := unique()+"\x00\xff", unique()
	equal(t, must(client.Increment(background, key, 3)), 3)
	equal(t, must(client.Increment(background, key, -1)), 2)
	equal(t, must(client.Get(background, key)), 2)
	equal(t, must(client.Get(background, missing)), 0)
	equal(t, must(client.GetMany(background, []string{key, missing})).Entries, []Entry{{Key: key, Count: 2, Exists: true}, {Key: missing}})
	eventually(t, "a local read had the count", func() bool { return must(client.Get(background, key, Local())) == 2 })
	equal(t, must(client.Delete(background, key, missing)), []Result{{Count: 2}, {Code: NoKey}})
	equal(t, must(client.Get(background, key)), 0)
}

func TestBoundsRefuseOrCapACount(t *testing.T) {
	client, key := open(t, plain(t)), unique()
	equal(t, must(client.Increment(background, key, 7, Max(10))), 7)
	count, err := client.Increment(background, key, -9, Min(0))
	equal(t, matches(t, err, ErrRefused, ErrOutOfBounds).Limit, Limit{Min: 0, Max: math.MaxInt64})
	equal(t, count, 7)
	equal(t, errors.Is(err, ErrOverflow), false)
	results := must(client.IncrementMany(background, []Increment{{key, 5}}, Max(10), Saturate()))
	equal(t, results, []Result{{Count: 10, Added: 3}})
}

func TestEachKeyOfABatchHasItsOwnResult(t *testing.T) {
	counters := newNamespace(t, open(t, plain(t)))
	results, err := counters.IncrementMany(background, []Increment{{"a", math.MaxInt64}, {"a", 1}, {"b", 2}})
	matches(t, err, ErrPartial, ErrOverflow)
	equal(t, results, []Result{{Count: math.MaxInt64}, {Code: ErrOverflow}, {Count: 2}})

	largest := make([]Increment, MaxBatchKeys)
	for i := range largest {
		largest[i] = Increment{"c", 1}
	}
	equal(t, len(must(counters.IncrementMany(background, largest, NoCounts()))), MaxBatchKeys)
	matches(t, failure(counters.IncrementMany(background, append(largest, Increment{"c", 1}))), ErrRefused, ErrTooLarge)
	equal(t, must(counters.Get(background, "c")), MaxBatchKeys)
	equal(t, len(must(counters.IncrementMany(background, nil))), 0)
}

func TestKeysExpire(t *testing.T) {
	client, key := open(t, plain(t)), unique()
	ttl := func() time.Duration { return must(client.GetMany(background, []string{key})).Entries[0].TTL }
	about := func(got, want time.Duration) {
		t.Helper()
		if got > want+time.Minute || got < want/2 {
			t.Fatalf("the TTL is %v, want about %v", got, want)
		}
	}
	equal(t, must(client.Expire(background, key, time.Hour)), false)
	equal(t, must(client.Increment(background, key, 1, Max(1), TTL(time.Hour))), 1)
	err := failure(client.Increment(background, key, 1, Max(1), TTL(9*time.Hour)))
	about(matches(t, err, ErrRefused, ErrOutOfBounds).Limit.TTL, time.Hour)
	equal(t, must(client.Set(background, key, 5, TTL(3*time.Hour))), 1)
	about(ttl(), 3*time.Hour)
	equal(t, must(client.Expire(background, key, 0)), true)
	equal(t, ttl(), 0)
	equal(t, must(client.Expire(background, key, time.Nanosecond)), true)
	eventually(t, "the key expired", func() bool { return must(client.Get(background, key)) == 0 })
}

func TestTopRanksByCountOrByIncrease(t *testing.T) {
	counters := newNamespace(t, open(t, plain(t)))
	equal(t, len(must(counters.Top(background, 2)).Entries), 0)
	must(counters.IncrementMany(background, []Increment{{"fig", 1}, {"apple", 3}, {"pear", 2}}))
	want := []Entry{{Key: "apple", Count: 3, Exists: true}, {Key: "pear", Count: 2, Exists: true}}
	equal(t, must(counters.Top(background, 2)), Reading{Entries: want})
	trending := must(counters.Top(background, 2, Last(time.Hour)))
	equal(t, trending.Entries, want)
	equal(t, trending.Since.IsZero(), false)
}

func TestANamespaceHasPeriodsAndBounds(t *testing.T) {
	// The longest period, so that the test does not meet the end of one.
	const period = 366 * 24 * time.Hour
	client := open(t, plain(t))
	counters := newNamespace(t, client, ResetEvery(period, 1), Max(5))
	equal(t, must(counters.Increment(background, "a", 5)), 5)
	since := must(counters.Top(background, 1)).Since
	limit := matches(t, failure(counters.Increment(background, "a", 1)), ErrRefused, ErrOutOfBounds).Limit
	equal(t, limit, Limit{Min: math.MinInt64, Max: 5, ResetsAt: since.Add(period)})
	equal(t, must(counters.At(since.Add(-time.Second)).Increment(background, "a", 2)), 2)
	equal(t, must(counters.At(since).Get(background, "a")), 5)
	equal(t, must(counters.At(since.Add(-time.Second)).At(time.Time{}).Get(background, "a")), 5)
	matches(t, failure(counters.At(since.Add(-period-time.Second)).Get(background, "a")), ErrRefused, ErrNoPeriod)
	matches(t, failure(client.Namespace(unique()).Increment(background, "a", 1)), ErrRefused, ErrNoNamespace)
}

func TestInvalidArgumentsAreErrors(t *testing.T) {
	client := open(t, plain(t))
	for _, err := range []error{
		failure(Open(Options{Timeout: -1})),
		failure(Open(Options{MaxRequests: -1})),
		failure(Open(Options{Name: "a\x00b"})),
		failure(Open(Options{Credentials: "no certificate"})),
		failure(client.Increment(background, "a", 1, TTL(-1))),
		failure(client.Increment(background, "a", 1, Local())),
		failure(client.Increment(background, "a", 1, ResetEvery(time.Hour, 1))),
		failure(client.CreateNamespace(background, unique(), ResetEvery(1500*time.Millisecond, 1))),
		failure(client.Namespace("a\x00b").Get(background, "a")),
		failure(client.At(time.Unix(0, 0)).Get(background, "a")),
		failure(client.Top(background, -1)),
		failure(client.Top(background, 1, Last(0))),
		failure(client.Resolve(background, "")),
	} {
		matches(t, err, ErrInvalid)
	}
	for _, err := range []error{
		failure(client.Increment(background, "", 1)),
		failure(client.Increment(background, strings.Repeat("k", MaxKeyBytes+1), 1)),
		failure(client.Get(background, strings.Repeat("k", 2<<20))),
		failure(client.Delete(background, "a", "")),
		failure(client.Top(background, MaxTopKeys+1)),
	} {
		matches(t, err, ErrRefused, ErrTooLarge)
	}
}

func TestWithoutAServerNothingIsApplied(t *testing.T) {
	// This listener never accepts, so the client gets no reply to its greeting.
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	defer listener.Close()
	client := open(t, Options{Endpoints: []string{listener.Addr().String()}, Timeout: 50 * time.Millisecond})
	matches(t, failure(client.Increment(background, "a", 1)), ErrUnreachable)
}

func TestCredentialsChooseTheUser(t *testing.T) {
	options, key := secure(t), unique()
	equal(t, must(open(t, options).Increment(background, key, 1)), 1)

	_, token, _ := strings.Cut(strings.TrimSpace(cli(t, "user", "create", unique(), "--may", "read", "-o", "csv")), ",")
	options.Credentials, options.CredentialsFile = string(must(os.ReadFile(options.CredentialsFile))), ""
	options.Token = token
	reader := open(t, options)
	equal(t, must(reader.Get(background, key)), 1)
	matches(t, failure(reader.Increment(background, key, 1)), ErrRefused, ErrForbidden)
}
