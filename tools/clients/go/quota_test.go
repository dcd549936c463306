package dkc

import (
	"fmt"
	"testing"
	"time"
)

// quota is a namespace that has the key "known", and refuses new keys until lift is called.
type quota struct {
	t    *testing.T
	name string
	// Missing keys in the shard of "known", and in another shard.
	newNearby, newElsewhere string
	// A client that knows the shards of the namespace, and has not been run yet.
	manual *manual
}

// withoutTimeout returns options with which no call ends at its timeout during a test.
func withoutTimeout(t *testing.T) Options {
	options := secure(t)
	options.Timeout = time.Hour
	return options
}

func reachQuota(t *testing.T) quota {
	full := newNamespace(t, open(t, secure(t)))
	must(full.Increment(background, "known", 0))
	q := quota{t: t, name: full.scope.namespace, manual: openManual(t, withoutTimeout(t))}

	q.manual.warmUp(q.manual.Namespace(q.name))
	shardOf := func(key string) uint32 {
		return q.manual.driver.library.shardOf(&request{scope: full.scope, batch: batchOfOne(key, 0)})
	}
	for i := 0; i < 1000; i++ {
		if key := fmt.Sprint("new-", i); shardOf(key) == shardOf("known") {
			q.newNearby = key
		} else {
			q.newElsewhere = key
		}
	}

	cli(t, "cluster", "set", "--memory-quota", q.name+"=1B")
	t.Cleanup(q.lift)
	// All keys are refused once each node has measured the namespace.
	refused := 0
	eventually(t, "the quota was reached", func() bool {
		if refused++; failure(full.Throttle(background, unique(), Bucket{Rate: 1, Per: time.Hour, Burst: 1}, 1)) == nil {
			refused = 0
		}
		return refused == 100
	})
	return q
}

func (q quota) lift() {
	cli(q.t, "cluster", "set", "--memory-quota", q.name+"=none")
}

func (q quota) open(maxRequests int) (*Client, Counters) {
	options := withoutTimeout(q.t)
	options.MaxRequests = maxRequests
	client := open(q.t, options)
	return client, client.Namespace(q.name)
}

func TestNewKeysAtAQuotaHoldBackNoKnownKeys(t *testing.T) {
	const limit, calls = 32, 100
	for _, options := range [][]Option{nil, {Unshared()}} {
		q := reachQuota(t)
		_, full := q.open(limit)
		var known, fresh []<-chan outcome
		for i := 0; i < calls; i++ {
			fresh = append(fresh, start(background, full, q.newNearby, 1, options...))
			known = append(known, start(background, full, "known", 1, options...))
		}
		for _, done := range known {
			eventually(t, "the known key was incremented", func() bool { return len(done) > 0 })
			check(t, (<-done).err)
		}
		eventually(t, "most new keys were refused", func() bool {
			ended := 0
			for _, done := range fresh {
				ended += len(done)
			}
			return ended >= calls-limit/2
		})

		// The calls that still wait succeed once there is room.
		q.lift()
		applied := int64(0)
		for _, done := range fresh {
			if err := (<-done).err; err != nil {
				matches(t, err, ErrRefused, ErrMemoryFull)
			} else {
				applied++
			}
		}
		equal(t, applied > 0, true)
		equal(t, must(full.Get(background, q.newNearby)), applied)
		equal(t, must(full.Get(background, "known")), calls)
	}
}

func TestARefusedSharedBatchIsSplitImmediately(t *testing.T) {
	q := reachQuota(t)
	m, full := q.manual, q.manual.Namespace(q.name)
	known, fresh := m.enqueue(background, full, "known", 1), m.enqueue(background, full, q.newNearby, 1)
	m.driver.takeCalls()
	equal(t, len(m.driver.inFlight), 1)
	eventually(t, "the known key was incremented", func() bool { return !m.driver.work() && len(known) > 0 })
	equal(t, <-known, outcome{count: 1})

	// Later calls share a batch again, and the new key waits as a lone call does.
	second, third := m.enqueue(background, full, "known", 1), m.enqueue(background, full, "known", 1)
	m.driver.takeCalls()
	equal(t, len(m.driver.inFlight), 2)
	m.run()
	equal(t, []outcome{<-second, <-third}, []outcome{{count: 2}, {count: 3}})
	equal(t, len(fresh), 0)
	q.lift()
	equal(t, <-fresh, outcome{count: 1})
}

func TestTheCallsOfARefusedBatchKeepTheirRemainingTime(t *testing.T) {
	// The timeout, the time that the batch took, and the time that its calls get.
	for _, millis := range [][3]time.Duration{{16000, 10, 15990}, {16000, 16000, 500}, {200, 200, 200}} {
		equal(t, resendTimeout(millis[0]*time.Millisecond, millis[1]*time.Millisecond), millis[2]*time.Millisecond)
	}

	// The time runs even while a call waits for a slot.
	var d driver
	d.library.timeout = 4 * time.Hour
	refusal := reply{failure: &Error{Kind: ErrRefused, Code: ErrDiskFull}}
	d.finish(group{{submitted: time.Now().Add(-time.Hour)}, {}}, refusal)
	equal(t, len(d.ready), 2)
	for _, g := range d.ready {
		g[0].expiry.Stop()
		equal(t, time.Until(g[0].deadline).Round(time.Hour), 3*time.Hour)
	}
}
