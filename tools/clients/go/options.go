//go:build cgo

package dkc

import "time"

// Option changes one call. Each method lists the options that it takes; others are [ErrInvalid].
type Option func(*request)

// Min refuses a new count below the minimum, with [ErrOutOfBounds]. A key that does not exist
// counts as 0. A call with only one of Min and [Max] keeps the namespace's other bound.
func Min(minimum int64) Option {
	return func(r *request) {
		r.flags |= flagMinimum
		r.minimum = minimum
	}
}

// Max refuses a new count above the maximum. See [Min].
func Max(maximum int64) Option {
	return func(r *request) {
		r.flags |= flagMaximum
		r.maximum = maximum
	}
}

// ExistOK accepts an existing namespace with different bounds, retention or time zone, and leaves
// them unchanged. The manage permission is then required only if the namespace does not exist.
// Use it when an application starts: an operator may have changed the settings.
func ExistOK() Option {
	return func(r *request) { r.flags |= flagExistOK }
}

// OneShard creates a namespace whose keys all live in one shard, which makes ranks and ranges fast
// in any cluster. It can then use only one core, and one store's share of the memory. Without this
// option, an existing namespace may be either. It excludes [Metered].
func OneShard() Option {
	return func(r *request) { r.flags |= flagOneShard }
}

// Saturate caps a count at [Min] or [Max] instead of refusing it. The count never moves against the
// sign of the delta. A bound that is not given is the namespace's, and does not pull back a count
// that is already beyond it. It does not work with [TTL].
func Saturate() Option {
	return func(r *request) { r.flags |= flagSaturate }
}

// TTL deletes the key after this time, rounded up to milliseconds; 0 means never. An increment
// sets the TTL only if it is applied, and the key has none. Keys have no TTL in a namespace that is
// metered or has periods.
func TTL(ttl time.Duration) Option {
	return func(r *request) {
		r.require(ttl >= 0, "the TTL is negative")
		r.ttlMillis = roundUp(ttl, time.Millisecond)
	}
}

// IDTTL keeps new event ids for at least this long. The limit is 35 days, or the namespace's
// retention if that is longer. Events without it have the IDTTL of their namespace, which is 24
// hours by default.
func IDTTL(ttl time.Duration) Option {
	return func(r *request) {
		seconds := roundUp(ttl, time.Second)
		isEvent := r.operation == opIncrementOnce || r.operation == opReserve || r.operation == opSettle
		r.require(isEvent || r.operation == opCreateNamespace || r.operation == opSetNamespace, "only events, reserves, settles and namespaces take IDTTL")
		r.require(ttl > 0 && fitsUint32(int64(seconds)), "the id TTL is out of range")
		r.idTTLSeconds = uint32(seconds)
	}
}

// NoCounts makes a batch cheaper if the new counts are not needed. They may then be 0.
func NoCounts() Option {
	return func(r *request) { r.flags |= flagNoCounts }
}

// Unshared sends an increment, an event or a hold in a request of its own. See [Client.Resolve].
func Unshared() Option {
	return func(r *request) { r.shareable = false }
}

// Local reads from any replica, even one that is cut off from its leader. The counts may be
// stale; see [Reading.Age].
func Local() Option {
	return func(r *request) { r.flags |= flagLocal }
}

// Last ranks keys by their increase in this window instead of by their counts. The window is at
// most 30 days long, and its start is rounded down to a minute, hour or day; see [Reading.Since].
//
// The list is approximate: a short or empty one does not mean that no other key increased.
func Last(window time.Duration) Option {
	return func(r *request) {
		r.require(window > 0, "the window must be longer than 0")
		r.lastSeconds = roundUp(window, time.Second)
	}
}

// ResetEvery gives a new namespace periods: its counts reset after each, and this many past
// periods stay readable. Periods are counted from 1970 in UTC.
func ResetEvery(period time.Duration, keep int) Option {
	return func(r *request) {
		seconds := int64(period / time.Second)
		r.require(r.operation == opCreateNamespace, "only CreateNamespace takes ResetEvery")
		r.require(seconds > 0 && period%time.Second == 0, "the period must be a positive integer number of seconds")
		r.require(fitsUint32(seconds) && fitsUint32(int64(keep)), "the period or the retention is out of range")
		r.unit, r.periodSeconds, r.periodsKept = 0, uint32(seconds), int64(keep)
	}
}

// CalendarUnit is a period that begins at midnight in a time zone.
type CalendarUnit uint8

// The calendar periods.
const (
	Day   CalendarUnit = unitDay
	Week  CalendarUnit = unitWeek // It begins on Monday.
	Month CalendarUnit = unitMonth
)

// DefaultRetention is a retention for [Calendar]: a new namespace keeps 12 past months, or 1 day or
// week, and an existing one may have any retention.
const DefaultRetention = defaultRetention

// Calendar is like [ResetEvery], with calendar periods. The zone is an IANA name, such as
// "Europe/Berlin"; empty means UTC.
func Calendar(unit CalendarUnit, zone string, keep int) Option {
	return func(r *request) {
		r.require(r.operation == opCreateNamespace, "only CreateNamespace takes Calendar")
		r.require(unit != 0 && fitsUint32(int64(keep)), "the unit or the retention is out of range")
		r.require(isCString(zone), "the time zone contains a NUL byte")
		r.unit, r.zone, r.periodsKept = unit, zone, int64(keep)
	}
}

// Keep changes how many past periods of a namespace stay readable. Deleted periods do not come back.
func Keep(periods int) Option {
	return func(r *request) {
		r.require(r.operation == opSetNamespace, "only SetNamespace takes Keep")
		r.require(periods >= 0, "the retention is negative")
		r.periodsKept = int64(periods)
	}
}

func roundUp(duration, unit time.Duration) uint64 {
	units := uint64(duration / unit)
	if duration%unit > 0 {
		units++
	}
	return units
}
