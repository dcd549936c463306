//go:build cgo

package dkc

import (
	"context"
	"math"
)

// Unlimited means no limit, as a stored limit or as the [Max] of a new [Metered] namespace.
const Unlimited = math.MaxInt64

// Role is what a namespace does in metering.
type Role uint8

// The roles of a namespace.
const (
	RoleNone    Role = roleNone
	RoleMetered Role = roleMetered
	RoleLimits  Role = roleLimits // The companion NAME:limits.
	RoleTopUps  Role = roleTopUps // The companion NAME:topups.
)

// Metered creates a namespace in which each key can have its own limit, and calls can link keys
// with [Also]. Without [Max], a new namespace has a maximum of 0, and an existing one may have any.
//
// Store a limit with [Counters.Set] in the namespace "NAME:limits", and raise it with
// [Counters.IncrementOnce] in "NAME:topups": for one period, or without periods forever. Without a
// stored limit, a key has the namespace's maximum. One with a "/" has the default of its kind
// instead, such as the limit of "acme/user:*", or else no limit.
func Metered() Option {
	return func(r *request) { r.flags |= flagMetered }
}

// Also applies a call with an id to up to [MaxAlsoKeys] more keys in a [Metered] namespace: to all
// of them, or to none. They must have the same text before their first "/", and that text must be
// one of the call's keys, such as "acme" with "acme/team:red". After [ErrOutOfBounds], [Error.Key]
// is a key that has no room.
//
// A key with a "/" can only rise in such a call ([ErrOmitsGroup]), and a settle or a release must
// repeat all keys of its reserve ([ErrOmitsHeldKey]).
func Also(keys ...string) Option {
	return AlsoEach(keys)
}

// AlsoEach is [Also] for a batch. It takes a list of keys for each entry, which may be empty.
func AlsoEach(lists ...[]string) Option {
	var keys []string
	perCall := make([]uint32, len(lists))
	for i, list := range lists {
		keys, perCall[i] = append(keys, list...), uint32(len(list))
	}
	also, err := batchOf(len(keys), func(i int) string { return keys[i] })

	return func(r *request) {
		r.require(len(perCall) == len(r.batch.ends), "Also is for a single call, and AlsoEach needs a list for each entry")
		r.require(err == nil, "the linked keys do not fit in a request")
		r.require(!r.isLinked(), "a call takes its linked keys in one option")
		if len(also.ends) > 0 {
			r.also, r.alsoPerCall = also, perCall
		}
	}
}

// Groups lists only keys without a "/", such as customers without their teams.
func Groups() Option {
	return func(r *request) { r.flags |= flagGroups }
}

// Above lists only keys whose count and holds together reach this percentage of their limit. It is
// refused in a period that has ended.
func Above(percent int) Option {
	return func(r *request) {
		r.require(r.operation == opUsage, "only Usage takes Above")
		r.require(percent >= 0, "the percentage is negative")
		r.abovePercent = int64(percent)
	}
}

// KeyUsage is a key of a [Metered] namespace. The other fields are as in [HoldResult].
type KeyUsage struct {
	Key         string
	Count, Held int64
	Limit       int64
	HasLimit    bool
}

// Usage lists the keys of a [Metered] namespace that begin with prefix. Those closest to their limits
// come first. It misses a key that has only holds, and omits default limits. A period that has ended
// has no limits.
//
// Options: [Above], [Groups].
func (c Counters) Usage(ctx context.Context, prefix string, options ...Option) ([]KeyUsage, error) {
	reply, err := c.do(ctx, request{operation: opUsage, batch: batchOfOne(prefix, 0), abovePercent: -1}, options)
	var rows []KeyUsage
	for i, found := range reply.lookups() {
		rows = append(rows, KeyUsage{reply.keys[i], found.Count, found.Held, found.Limit, found.HasLimit})
	}
	return rows, err
}

// Correct is like [Counters.IncrementOnce], but ignores all bounds and limits, and works in closed
// periods. The id is kept as long as its period. It needs the bill permission, and is audited.
//
// Options: [Also].
func (c Counters) Correct(ctx context.Context, key string, amount int64, id string, options ...Option) (count int64, isNew bool, err error) {
	r := eventRequest(opCorrect, key, amount, id)
	r.shareable = false
	reply, err := c.do(ctx, r, options)
	result := firstOf(reply.events())
	return result.Count, result.IsNew, err
}

// Erase removes a key and the keys below "KEY/" from all periods, even closed ones, with their holds,
// limits and top-ups. Their event ids stay. It returns how many counts, limits and top-ups it has
// removed. It makes several requests, so after any error it may be partly done: call it again. It
// needs the bill permission, and is audited.
func (c Counters) Erase(ctx context.Context, key string) (int64, error) {
	reply, err := c.do(ctx, request{operation: opErase, batch: batchOfOne(key, 0)}, nil)
	return reply.first().Count, err
}
