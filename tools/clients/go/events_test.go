package dkc

import (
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

func TestAnEventIsNewForOneOfManyCallers(t *testing.T) {
	clients, key := []*Client{open(t, plain(t)), open(t, plain(t))}, unique()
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
