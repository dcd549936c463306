//go:build cgo

package dkc

import (
	"context"
	"math"
	"time"
)

// Never is the RetryAfter for a cost that is above the burst. It is the largest Duration.
const Never time.Duration = math.MaxInt64

// Bucket describes a token bucket. Servers store none of this, so each call includes it.
type Bucket struct {
	// Rate is how many tokens the bucket gains in each Per, at an even rate.
	Rate int64
	// Per is rounded up to milliseconds.
	Per time.Duration
	// Burst is the capacity of the bucket.
	Burst int64
	// Force takes the tokens even if the bucket has too few. Later calls wait until that debt is
	// paid.
	Force bool
}

// Decision is the result of [Counters.Throttle].
type Decision struct {
	// Allowed is true if the tokens were taken. Otherwise nothing has changed.
	Allowed bool
	// Remaining is the number of tokens left, rounded down.
	Remaining int64
	// RetryAfter is the time until the tokens are available: 0 if they were taken, or [Never].
	RetryAfter time.Duration
	// ResetAfter is the time until the bucket is full.
	ResetAfter time.Duration
}

// Throttle takes cost tokens from the bucket of a key, exactly once, if it has enough according to
// the cluster's clock. A cost of 0 only checks the bucket, and a negative cost is a refund.
//
// A bucket with too few tokens is not an error. A key without a TTL, a metered namespace or one
// with periods causes [ErrRefused]. Full memory, an exhausted quota or a full disk ends the call
// immediately.
func (c Counters) Throttle(ctx context.Context, key string, bucket Bucket, cost int64) (Decision, error) {
	r := request{operation: opThrottle, batch: batchOfOne(key, cost), bucket: bucket}
	r.require(bucket.Rate > 0 && bucket.Per > 0 && bucket.Burst > 0, "Rate, Per and Burst must be positive")
	reply, err := c.do(ctx, r, nil)
	if err != nil {
		return Decision{}, err
	}
	result := reply.first()
	wait := reply.waits[0]
	return Decision{Allowed: wait == 0, Remaining: result.Count, RetryAfter: wait, ResetAfter: result.TTL}, nil
}
