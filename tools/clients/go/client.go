//go:build cgo

// Package dkc is the Go client of DistributedKeyCounter, a durable, linearizable counter service.
// It wraps the C library libdkc, which routes requests to the leaders and retries them. A write
// is applied exactly once, however often it is retried.
//
// A [Client] is safe for concurrent use. Open one per cluster, and reuse it.
//
// # Shared batches
//
// Concurrent calls of [Counters.Increment] without options are sent together, one batch per shard.
// No call waits for a batch to fill. Each caller gets its own count or its own error, and
// cancelling one call does not affect the others. With [Options.ShareEvents], calls of
// [Counters.IncrementOnce] share batches too. Calls of [Counters.Reserve], [Counters.Settle] and
// [Counters.Release] share batches if they have the same namespace, time and options.
//
// # Timeouts and cancellation
//
// A call returns as soon as its context ends. If a write was submitted by then, the error is
// [ErrUnknown]. The write continues in the background, and [Error.Wait] returns its outcome. Do not
// retry it: it could be applied twice. The error has no request id, because resolving it would
// fence the whole batch.
//
// A request is retried until [Options.Timeout]. If a write was sent and has no reply by then, the
// error is ErrUnknown too, and has a request id for [Client.Resolve].
//
// Calls with event ids, such as [Counters.IncrementOnce] and [Counters.Reserve], are safe to retry
// after any error.
//
// Series, TopOfPeriods, Ranks, Items, Usage, Holds and Erase can make several requests. Use the
// context to limit their total time.
package dkc

import (
	"context"
	"math"
	"time"
)

// Options configure a client. The zero value takes its settings from the environment, as the dkc
// command does.
type Options struct {
	// Endpoints are servers of the cluster, as "host" or "host:port". One is enough. The default
	// is $DKC_ENDPOINTS, the servers in the credentials, or 127.0.0.1:7400.
	Endpoints []string
	// Name is what servers show for this client.
	Name string
	// CredentialsFile is the path of a file with the output of "dkc user create". With credentials,
	// the client uses only TLS. The default is $DKC_CREDENTIALS. The client follows the file, so a
	// new CA or token needs no restart.
	CredentialsFile string
	// Credentials is the content of such a file, or a CA's certificate in PEM. Set only one of
	// Credentials and CredentialsFile.
	Credentials string
	// Token overrides the token in the credentials. Without credentials, it is sent in plain text.
	Token string
	// Timeout limits each request including all retries, even if its context allows more. The
	// default is $DKC_TIMEOUT, or 15 s.
	Timeout time.Duration
	// MaxRequests limits the requests in flight; the default is 1,024. Further calls wait in
	// order, until a slot is free or their context ends. Their Timeout begins after this wait.
	//
	// Requests that are stalled on a lost shard or a quota get half of these slots, plus 16,384
	// extra slots by default. Beyond that, a call that would stall is held back while its Timeout
	// runs. If no slot becomes free in time, it fails with [ErrUnreachable] and is not applied.
	//
	// Once stalled requests hold half of their share, a write that is refused with [ErrMemoryFull]
	// or [ErrDiskFull] ends immediately instead of being retried.
	MaxRequests int
	// ShareEvents lets concurrent calls of [Counters.IncrementOnce] share a batch, if they have the
	// same namespace, time and options. Each caller gets its own count, and learns whether its
	// event is new. See also [Client.Resolve].
	ShareEvents bool
}

// Client is a client of one cluster. Its embedded [Counters] are the default namespace.
type Client struct {
	Counters
}

// Open creates a client. It does not connect: the first request does. Call [Client.Close] to
// free it.
func Open(options Options) (*Client, error) {
	driver, err := newDriver(options)
	if err != nil {
		return nil, err
	}
	go driver.run()
	return &Client{Counters{driver: driver}}, nil
}

// Close ends all calls, and frees the client's connections and its goroutine. It does not wait
// for servers. The ended calls and all later ones fail with [ErrClosed]. For a write that was
// sent, the error is also [ErrUnknown], and has a request id.
//
// Close may be called more than once, and concurrently with other calls.
func (c *Client) Close() error {
	c.driver.queue.close()
	<-c.driver.stopped
	return c.driver.failure
}

// Namespace returns the counters of a namespace. It sends nothing: if the namespace does not
// exist, calls fail with [ErrNoNamespace].
func (c *Client) Namespace(name string) Counters {
	return Counters{driver: c.driver, scope: scope{namespace: name}}
}

// CreateNamespace creates a namespace, and returns its counters. It succeeds if the namespace
// exists with the same settings, so it can be retried after any error.
//
// Options: [Min], [Max], [ResetEvery], [Calendar], [Metered], [OneShard], [IDTTL], [ExistOK].
func (c *Client) CreateNamespace(ctx context.Context, name string, options ...Option) (Counters, error) {
	counters := c.Namespace(name)
	_, err := counters.do(ctx, request{operation: opCreateNamespace}, options)
	return counters, err
}

// NamespaceSettings describe a namespace.
type NamespaceSettings struct {
	Name string
	// Every and Keep are as in [ResetEvery]. Both are 0 without periods.
	Every time.Duration
	Keep  int
	// Unit and Zone are set instead of Every for a [Calendar].
	Unit CalendarUnit
	Zone string
	// Min and Max are the bounds. The smallest and the largest int64 mean none.
	Min, Max int64
	// IDTTL is as in [IDTTL]. It is 0 for the default of 24 hours.
	IDTTL time.Duration
	// Role says whether it is [Metered], or a companion.
	Role Role
	// OneShard says whether it was created with [OneShard].
	OneShard bool
	// ClosedThrough is the start of the last closed period, and Reopened that of the period that is
	// open again. Both are zero if there is none. An incomplete closing is not included.
	ClosedThrough, Reopened time.Time
}

// Namespaces lists the namespaces, without the default namespace.
func (c *Client) Namespaces(ctx context.Context) ([]NamespaceSettings, error) {
	reply, err := c.do(ctx, request{operation: opListNamespaces}, nil)
	return reply.namespaces, err
}

// SetNamespace changes the given settings of a namespace, and keeps its counts. The smallest or
// the largest int64 removes a bound.
//
// Options: [Min], [Max], [Keep], [IDTTL].
func (c *Client) SetNamespace(ctx context.Context, name string, options ...Option) error {
	_, err := c.Namespace(name).do(ctx, request{operation: opSetNamespace, periodsKept: -1}, options)
	return err
}

// ClosePeriods closes the period that contains a time, and all earlier ones. The period must have
// ended. Writes then fail with [ErrPeriodClosed], except for duplicates of events and the settles of
// live holds. It waits for these holds, and fails with [ErrHoldsRemain] at its deadline. Once it has
// succeeded, the counts are final. After an error, call it again before you rely on them.
func (c *Client) ClosePeriods(ctx context.Context, name string, through time.Time) error {
	_, err := c.Namespace(name).At(through).do(ctx, request{operation: opClosePeriods}, nil)
	return err
}

// ForceClosePeriods is like [Client.ClosePeriods], but ends the live holds instead of waiting for them.
func (c *Client) ForceClosePeriods(ctx context.Context, name string, through time.Time) error {
	_, err := c.Namespace(name).At(through).do(ctx, request{operation: opForceClose}, nil)
	return err
}

// ReopenPeriod opens the closed period that contains a time again. The next
// [Client.ClosePeriods] that covers it closes it.
func (c *Client) ReopenPeriod(ctx context.Context, name string, at time.Time) error {
	_, err := c.Namespace(name).At(at).do(ctx, request{operation: opReopenPeriod}, nil)
	return err
}

// ReopenAllPeriods opens all closed periods of a namespace again.
func (c *Client) ReopenAllPeriods(ctx context.Context, name string) error {
	_, err := c.Namespace(name).do(ctx, request{operation: opReopenAllPeriods}, nil)
	return err
}

// ClearNamespace deletes all keys of a namespace, in all periods.
func (c *Client) ClearNamespace(ctx context.Context, name string) error {
	_, err := c.Namespace(name).do(ctx, request{operation: opClearNamespace}, nil)
	return err
}

// DropNamespace removes a namespace with all its keys.
func (c *Client) DropNamespace(ctx context.Context, name string) error {
	_, err := c.Namespace(name).do(ctx, request{operation: opDropNamespace}, nil)
	return err
}

// Fate is what happened to a write whose outcome was unknown. It is final.
type Fate uint32

// The fates of a write.
const (
	// Applied: all keys were applied, except for [Resolution.Refused] of them.
	Applied Fate = fateApplied
	// NotApplied: nothing was applied, and nothing will be. The write can be retried.
	NotApplied Fate = fateNotApplied
	// PartlyApplied: some shards have applied their keys, and the others never will.
	PartlyApplied Fate = fatePartlyApplied
	// Forgotten: the client had received the reply, so servers have dropped the outcome.
	Forgotten Fate = fateForgotten
)

// String returns the fate in words.
func (f Fate) String() string {
	switch f {
	case Applied:
		return "applied"
	case NotApplied:
		return "not applied"
	case PartlyApplied:
		return "partly applied"
	case Forgotten:
		return "forgotten"
	}
	return "unknown"
}

// Resolution is the result of [Client.Resolve].
type Resolution struct {
	Fate Fate
	// Refused is the number of keys that were refused or capped by bounds, would have
	// overflowed, or did not exist.
	Refused int
}

// Resolve finds out what happened to the write with this [Error.RequestID], and fences it: whatever
// has not been applied yet never will be. Any client of the cluster can do this, even in another
// process.
//
// Increments that shared a batch ([Error.Shared]) have one id and one resolution. It applies to
// each of them, with two exceptions: Refused is above 0, or their shard was split meanwhile and the
// fate is [PartlyApplied]. Use [Unshared] if an increment must be resolved in these cases too.
func (c *Client) Resolve(ctx context.Context, requestID string) (Resolution, error) {
	reply, err := c.do(ctx, request{operation: opResolve, id: requestID}, nil)
	return reply.resolution, err
}

// fitsUint32 reports whether the library can take the number.
func fitsUint32(number int64) bool {
	return 0 <= number && number <= math.MaxUint32
}
