package dkc

import (
	"math"
	"testing"
	"time"
)

func TestADecisionHasTheTokensAndTheWaits(t *testing.T) {
	const day = 24 * time.Hour
	client := open(t, plain(t))
	key := unique()
	bucket := Bucket{Rate: 1, Per: day, Burst: 5}
	equal(t, must(client.Throttle(background, key, bucket, 4)), Decision{Allowed: true, Remaining: 1, ResetAfter: 4 * day})
	refused := must(client.Throttle(background, key, bucket, 3))
	equal(t, []any{refused.Allowed, refused.Remaining, refused.RetryAfter.Round(day)}, []any{false, int64(1), 2 * day})
	equal(t, must(client.Throttle(background, key, bucket, 6)).RetryAfter, Never)

	bucket.Force = true
	equal(t, must(client.Throttle(background, key, bucket, 6)).Allowed, true)
	equal(t, must(client.Throttle(background, key, bucket, -7)).Remaining, 2)
}

func TestAnInvalidThrottleChangesNothing(t *testing.T) {
	client := open(t, plain(t))
	key := unique()
	for _, bucket := range []Bucket{{}, {Rate: 1, Per: -1, Burst: 1}, {Rate: 1, Per: time.Second, Burst: math.MaxInt64}} {
		matches(t, failure(client.Throttle(background, key, bucket, 1)), ErrInvalid)
	}
	equal(t, must(client.Increment(background, key, 7)), 7)
	matches(t, failure(client.Throttle(background, key, Bucket{Rate: 1, Per: time.Second, Burst: 1}, 1)), ErrRefused)
	equal(t, must(client.Get(background, key)), 7)
}
