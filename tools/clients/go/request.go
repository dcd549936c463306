//go:build cgo

package dkc

import (
	"container/list"
	"context"
	"fmt"
	"time"
)

// scope names a set of counters.
type scope struct {
	namespace string
	at        int64 // A Unix time in the period; 0 for the current one.
}

// request holds the arguments of one function of the library. It shares no memory with the
// caller, who may return before the driver reads it.
type request struct {
	operation                 operation
	scope                     scope
	batch                     batch
	ids                       batch    // Its keys are the event ids.
	also                      batch    // The linked keys, one call after another.
	alsoPerCall               []uint32 // How many of them each call has. Empty if there are none.
	abovePercent              int64    // -1 for all keys.
	idTTLSeconds              uint32
	bucket                    Bucket
	unit                      CalendarUnit
	zone                      string
	flags                     uint32
	minimum, maximum          int64
	ttlMillis, lastSeconds    uint64
	offset                    uint64
	timeout                   time.Duration // 0 for that of the client.
	k, periods, periodSeconds uint32
	periodsKept               int64  // -1 leaves the retention as it is.
	id                        string // A request id, a handle, or the cursor of a listing.
	shareable                 bool   // It has one call, and may be sent in a batch with others.
	invalid                   string // What is wrong with the arguments, if anything.
}

func (r *request) require(condition bool, otherwise string) {
	if !condition && r.invalid == "" {
		r.invalid = otherwise
	}
}

func (o operation) writes() bool {
	switch o {
	case opGet, opTop, opResolve, opSeries, opTopOfPeriods, opRank, opRanks, opAround, opCountKeys, opRange, opList, opListNamespaces, opLookup, opUsage, opHolds:
		return false
	}
	return true
}

func (o operation) hasIDs() bool {
	return o == opIncrementOnce || o == opReserve || o == opSettle || o == opRelease || o == opLookup
}

// maxShared is how many calls may share a batch.
func (r *request) maxShared() int {
	switch {
	case r.isLinked():
		return maxSharedLinkedCalls
	case r.operation.hasIDs():
		return maxSharedEvents
	}
	return maxSharedKeys
}

func (r *request) isLinked() bool {
	return len(r.alsoPerCall) > 0
}

func hasValidLength(text string, maxBytes int) bool {
	return 0 < len(text) && len(text) <= maxBytes
}

// batch has keys and deltas in columns, as the library takes them.
type batch struct {
	keys   []byte
	ends   []uint32
	deltas []int64
}

// emptied returns an empty batch with the same memory.
func (b batch) emptied() batch {
	return batch{b.keys[:0], b.ends[:0], b.deltas[:0]}
}

// add appends another batch.
func (b *batch) add(other *batch) {
	for _, end := range other.ends {
		b.ends = append(b.ends, uint32(len(b.keys))+end)
	}
	b.keys = append(b.keys, other.keys...)
	b.deltas = append(b.deltas, other.deltas...)
}

func (b *batch) key(i int) string {
	start := uint32(0)
	if i > 0 {
		start = b.ends[i-1]
	}
	return string(b.keys[start:b.ends[i]])
}

func batchOfOne(key string, delta int64) batch {
	// Any longer key is refused in the same way, and its length might not fit into the column.
	if len(key) > maxBatchBytes {
		key = key[:maxBatchBytes]
	}
	return batch{keys: []byte(key), ends: []uint32{uint32(len(key))}, deltas: []int64{delta}}
}

// batchOf packs keys. The library checks the exact limits; this check only avoids a huge copy.
func batchOf(count int, key func(int) string) (batch, error) {
	bytes := 0
	for i := 0; i < count && bytes <= maxBatchBytes; i++ {
		bytes += len(key(i))
	}
	if count > MaxBatchKeys || bytes > maxBatchBytes {
		message := fmt.Sprintf("a batch is limited to %d keys and %d bytes; send smaller batches", MaxBatchKeys, maxBatchBytes)
		return batch{}, &Error{Kind: ErrRefused, Code: ErrTooLarge, Message: message}
	}
	b := batch{keys: make([]byte, 0, bytes), ends: make([]uint32, count)}
	for i := range b.ends {
		b.keys = append(b.keys, key(i)...)
		b.ends[i] = uint32(len(b.keys))
	}
	return b, nil
}

// reply is a copy of one result of the library.
type reply struct {
	failure     *Error   // nil after success.
	results     []Result // One for each key, or none if the failure is about the whole request.
	keys        []string
	duplicates  []bool
	holds       []HoldResult
	limits      []int64
	keyIndexes  []int
	listedHolds []ListedHold
	waits       []time.Duration
	maxErrors   []uint64
	since       time.Time
	age         time.Duration
	resolution  Resolution
	limit       Limit
	rank        int
	ranks       []int
	cursor      string
	series      []PeriodCount
	namespaces  []NamespaceSettings
}

// err avoids an error that is not nil but holds a nil pointer.
func (r *reply) err() error {
	if r.failure == nil {
		return nil
	}
	return r.failure
}

func (r *reply) first() Result {
	return firstOf(r.results)
}

// firstOf returns the first value, or the zero value if there is none.
func firstOf[T any](values []T) (first T) {
	if len(values) > 0 {
		return values[0]
	}
	return first
}

func (r *reply) reading(keys []string) Reading {
	entries := make([]Entry, len(r.results))
	for i, result := range r.results {
		entries[i] = Entry{Key: keys[i], Count: result.Count, Exists: result.Code == OK, TTL: result.TTL}
		if r.maxErrors != nil {
			entries[i].MaxError = r.maxErrors[i]
		}
	}
	return Reading{Entries: entries, Since: r.since, Age: r.age}
}

// part returns the reply that the i-th call of a shared batch would have got alone.
func (r *reply) part(i int) reply {
	if len(r.results) == 0 {
		failure := *r.failure
		failure.Shared = failure.RequestID != ""
		return reply{failure: &failure}
	}
	part := reply{results: rowOf(r.results, i), duplicates: rowOf(r.duplicates, i), holds: rowOf(r.holds, i)}
	if code := r.results[i].Code; code != OK && code != NoKey {
		part.failure = &Error{Kind: code.kind(), Code: code, Message: code.Error()}
		part.limit, part.limits, part.keyIndexes = r.limit, rowOf(r.limits, i), rowOf(r.keyIndexes, i)
	}
	return part
}

// rowOf returns a column with only its i-th value, or nil if the reply lacks that column.
func rowOf[T any](values []T, i int) []T {
	if values == nil {
		return nil
	}
	return values[i : i+1 : i+1]
}

// explain adds the keys without room, and their limits, to the reply's error.
func (r *reply) explain(sent *request) {
	if r.failure == nil {
		return
	}
	firstLinked := 0
	for i, result := range r.results {
		if result.Code == ErrOutOfBounds {
			refusal := Refusal{Position: i, Key: sent.batch.key(i), Limit: r.limit}
			if r.keyIndexes != nil && r.keyIndexes[i] > 0 {
				refusal.Key = sent.also.key(firstLinked + r.keyIndexes[i] - 1)
			}
			if r.limits != nil {
				refusal.Limit.Max = r.limits[i]
			}
			if r.holds != nil {
				refusal.Limit.Held = r.holds[i].Held
			}
			r.failure.Refusals = append(r.failure.Refusals, refusal)
		}
		if sent.isLinked() {
			firstLinked += int(sent.alsoPerCall[i])
		}
	}
	if first := firstOf(r.failure.Refusals); r.failure.Code == ErrOutOfBounds {
		r.failure.Key, r.failure.Limit = first.Key, first.Limit
		if sent.isLinked() {
			r.failure.Message = first.Key + ": " + r.failure.Message
		}
	}
}

// call is a request with a goroutine that waits for it.
type call struct {
	request
	place     *list.Element // In the queue, whose mutex guards this field.
	deadline  time.Time     // Set by the driver, if the call has let others pass or is resent alone.
	expiry    *time.Timer   // Ends the call at that deadline, unless the library has accepted it.
	submitted time.Time     // When the shared batch that it leads was submitted.
	reply     reply         // Written before done is closed.
	done      chan struct{}
}

func (c *call) finish(r reply) {
	if c.expiry != nil {
		c.expiry.Stop()
	}
	r.explain(&c.request)
	c.reply = r
	close(c.done)
}

// wait reports whether the call has its reply. A reply wins over the end of the context.
func (c *call) wait(ctx context.Context) bool {
	select {
	case <-c.done:
		return true
	case <-ctx.Done():
	}
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

// abandoned is the error of a write that goes on without its caller.
func (c *call) abandoned(cause error) *Error {
	return &Error{Kind: ErrUnknown, Message: "the write is in flight, and may be applied", cause: cause, inFlight: c}
}
