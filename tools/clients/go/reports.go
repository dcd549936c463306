//go:build cgo

package dkc

import (
	"context"
	"time"
)

// PeriodCount is the count of a key in one period.
type PeriodCount struct {
	// Start has the UTC offset of the namespace's zone, if that has a [Calendar].
	Start time.Time
	// Count is 0 if the period does not have the key.
	Count int64
}

// Series returns the count of a key in each of several periods, oldest first. The last period is
// the current one, or that of [Counters.At]. If any has expired, the error is [ErrNoPeriod].
func (c Counters) Series(ctx context.Context, key string, periods int) ([]PeriodCount, error) {
	r := request{operation: opSeries, batch: batchOfOne(key, 0), periods: uint32(periods)}
	r.require(fitsUint32(int64(periods)), "periods is out of range")
	reply, err := c.do(ctx, r, nil)
	return reply.series, err
}

// TopOfPeriods is like [Counters.Top], for the sums over the same periods as [Counters.Series].
// The result is exact. With evenly spread counts, it has to list all keys of those periods. If
// their sums need more than 64 MiB, the error is [ErrTooLarge].
func (c Counters) TopOfPeriods(ctx context.Context, k, periods int) (Reading, error) {
	r := request{operation: opTopOfPeriods, k: uint32(k), periods: uint32(periods)}
	r.require(fitsUint32(int64(k)) && fitsUint32(int64(periods)), "k or periods is out of range")
	reply, err := c.do(ctx, r, nil)
	if err != nil {
		return Reading{}, err
	}
	return reply.reading(reply.keys), nil
}

// Rank returns the position of a key in [Counters.Top], from 1, or 0 if the key does not exist.
// It is exact at any depth.
func (c Counters) Rank(ctx context.Context, key string) (int, error) {
	reply, err := c.do(ctx, request{operation: opRank, batch: batchOfOne(key, 0)}, nil)
	return reply.rank, err
}

// Ranks returns the [Counters.Rank] of each key, in their order. Up to 256 keys take one request.
func (c Counters) Ranks(ctx context.Context, keys []string) ([]int, error) {
	reply, err := c.doKeys(ctx, opRanks, keys, nil)
	return reply.ranks, err
}

// RankedEntry is a key with its count and its position in [Counters.Top], from 1.
type RankedEntry struct {
	Rank  int
	Key   string
	Count int64
}

// Around returns a key and up to n keys on either side of it, in the order of [Counters.Top], or
// nothing if the key does not exist. The key is among them exactly once, even while counts change.
// n is 0 to 4,999.
func (c Counters) Around(ctx context.Context, key string, n int) ([]RankedEntry, error) {
	r := request{operation: opAround, batch: batchOfOne(key, 0), k: uint32(n)}
	r.require(fitsUint32(int64(n)), "n is out of range")
	reply, err := c.do(ctx, r, nil)
	var entries []RankedEntry
	for i, rank := range reply.ranks {
		entries = append(entries, RankedEntry{Rank: rank, Key: reply.keys[i], Count: reply.results[i].Count})
	}
	return entries, err
}

// CountKeys returns how many keys have a count from [Min] to [Max]. A bound that is not given is
// open. One more than the number of higher counts is a rank that equal counts share.
func (c Counters) CountKeys(ctx context.Context, options ...Option) (int, error) {
	reply, err := c.do(ctx, request{operation: opCountKeys}, options)
	if err != nil {
		return 0, err
	}
	return int(reply.results[0].Count), nil
}

// Range returns k keys in the order of [Counters.Top], after skipping offset keys. So the first one
// has the rank offset + 1. The offset has no limit, and k is 1 to [MaxTopKeys].
func (c Counters) Range(ctx context.Context, offset, k int) (Reading, error) {
	r := request{operation: opRange, offset: uint64(offset), k: uint32(k)}
	r.require(offset >= 0, "the offset is negative")
	r.require(fitsUint32(int64(k)), "k is out of range")
	reply, err := c.do(ctx, r, nil)
	if err != nil {
		return Reading{}, err
	}
	return reply.reading(reply.keys), nil
}

// Items calls each for every key that begins with prefix, in no particular order. It stops at the
// first error, and returns it. All keys are from one period, and none appears twice. After
// [ErrScanLost], start the listing again.
//
// Options: [Groups].
func (c Counters) Items(ctx context.Context, prefix string, each func(key string, count int64) error, options ...Option) error {
	r := request{operation: opList, batch: batchOfOne(prefix, 0)}
	for {
		page, err := c.do(ctx, r, options)
		if err != nil {
			return err
		}
		for i, key := range page.keys {
			if err := ctx.Err(); err != nil {
				return notApplied(err)
			}
			if err := each(key, page.results[i].Count); err != nil {
				return err
			}
		}
		if r.id = page.cursor; r.id == "" {
			return nil
		}
	}
}
