//go:build cgo

package dkc

import (
	"context"
	"errors"
	"time"
)

// The kinds of errors. With [errors.Is], each error of a call matches exactly one of them.
// A write can have been applied only after ErrUnknown or ErrPartial.
var (
	// ErrInvalid: an argument or an option is invalid.
	ErrInvalid = errors.New("dkc: invalid argument")
	// ErrUnreachable: the cluster did not serve the call before the timeout, the end of the context,
	// or Close. Nothing was applied, so it is safe to retry. If a server reported an outage, the error
	// also matches its [Code].
	ErrUnreachable = errors.New("dkc: unreachable")
	// ErrRefused: nothing was applied, and nothing will be. The error also matches its [Code].
	ErrRefused = errors.New("dkc: refused")
	// ErrPartial: some keys of a batch were applied, and the others were not. The error also
	// matches the [Code] of the first key that met an outage, or else of the first refused key.
	ErrPartial = errors.New("dkc: partly applied")
	// ErrUnknown: a write may have been applied, or may still be. See [Error.Wait] and
	// [Client.Resolve].
	ErrUnknown = errors.New("dkc: outcome unknown")
	// ErrFailed: a system, protocol or library error. Nothing was applied.
	ErrFailed = errors.New("dkc: failed")
)

// ErrClosed is the cause of an error if [Client.Close] has ended the call. Like the error of a
// context, it is matched in addition to a kind.
var ErrClosed = errors.New("the client is closed")

// Code says why a request or a key was not applied. Use it as a target of [errors.Is]. Servers may
// send codes that have no name here.
type Code uint8

// These codes are not refusals.
const (
	OK    Code = codeOK
	NoKey Code = codeNoKey // The key did not exist.
)

// The reasons for a refusal or an outage.
const (
	ErrMalformed       Code = codeMalformed       // The request violates the protocol.
	ErrTooLarge        Code = codeTooLarge        // A key or an id is empty or too long, or the request exceeds a size limit.
	ErrUnsupported     Code = codeUnsupported     // The cluster is too old for the request.
	ErrOverflow        Code = codeOverflow        // The count would not fit in an int64.
	ErrOverloaded      Code = codeOverloaded      // The server was overloaded until the timeout.
	ErrUnavailable     Code = codeUnavailable     // The shard had no leader until the timeout.
	ErrMemoryFull      Code = codeMemoryFull      // The server's memory or a memory quota has no room for a new key or id.
	ErrDiskFull        Code = codeDiskFull        // The server's disk is full.
	ErrWrongShard      Code = codeWrongShard      // The shard was moving until the timeout.
	ErrShuttingDown    Code = codeShuttingDown    // The server was stopping.
	ErrForgotten       Code = codeForgotten       // Servers have dropped the outcome.
	ErrSessionExpired  Code = codeSessionExpired  // The session of the request has ended.
	ErrOtherContent    Code = codeOtherContent    // The event id was already used with a different delta or amount.
	ErrFenced          Code = codeFenced          // [Client.Resolve] has cancelled the request.
	ErrSessionTaken    Code = codeSessionTaken    // Another client has the session.
	ErrBadSession      Code = codeBadSession      // The request id does not belong to this cluster.
	ErrScanLost        Code = codeScanLost        // [Counters.Items] cannot continue.
	ErrSettings        Code = codeRefused         // The namespace exists with different settings, or the settings are invalid.
	ErrOutOfBounds     Code = codeOutOfBounds     // The count would be outside the bounds of the call or the namespace.
	ErrNoNamespace     Code = codeNoNamespace     // The namespace does not exist.
	ErrNoPeriod        Code = codeNoPeriod        // The period is no longer retained, or has not begun.
	ErrForbidden       Code = codeForbidden       // The user does not have the required permission.
	ErrUnauthenticated Code = codeUnauthenticated // The token is missing or wrong.
	ErrTooOld          Code = codeTooOld          // The event is older than its TTL, and may already have been counted.
	ErrPeriodClosed    Code = codePeriodClosed    // The period is closed, so its counts are final.
	ErrHoldsRemain     Code = codeHoldsRemain     // A closing has timed out while live holds could still settle.
	ErrOmitsGroup      Code = codeOmitsGroup      // A write raises "acme/x" without "acme". Link both with [Also].
	ErrOmitsHeldKey    Code = codeOmitsHeldKey    // A call omits a key on which its id has a hold.
)

// Error describes the code.
func (c Code) Error() string {
	return codeText(c)
}

// IsOutage reports whether the cluster could not serve the request. Such a code never comes with
// [ErrRefused].
func (c Code) IsOutage() bool {
	return c == ErrOverloaded || c == ErrUnavailable || c == ErrWrongShard || c == ErrShuttingDown
}

// kind returns the kind of error for a key that has this code.
func (c Code) kind() error {
	if c.IsOutage() {
		return ErrUnreachable
	}
	return ErrRefused
}

// Limit describes the bounds that caused a refusal.
type Limit struct {
	// Min and Max are the bounds of the call or the namespace. The smallest and the largest int64
	// mean none. In a metered namespace, Max is the key's limit, unless that of the call is lower.
	Min, Max int64
	// ResetsAt is the end of the period, in a namespace with periods.
	ResetsAt time.Time
	// TTL is the time until the key expires, after a single increment with the option [TTL].
	TTL time.Duration
	// Held is the sum of the holds of the refused key. They count against Max.
	Held int64
}

// Refusal describes one entry of a batch that has failed with [ErrOutOfBounds].
type Refusal struct {
	// Position is its index in the batch.
	Position int
	// Key is its key, or a linked key that has no room. The entry's result has the count of this key.
	Key   string
	Limit Limit
}

// Error is the type of all errors that calls return. Get it with [errors.As].
type Error struct {
	// Kind is ErrInvalid, ErrUnreachable, ErrRefused, ErrPartial, ErrUnknown or ErrFailed.
	Kind error
	// Code is set with ErrRefused and ErrPartial, and with ErrUnreachable if a server reported the outage.
	Code Code
	// Message has the details.
	Message string
	// Key and Limit are those of the first refusal, with [ErrOutOfBounds].
	Key   string
	Limit Limit
	// Refusals has each entry that a bound or a limit has refused.
	Refusals []Refusal
	// RequestID is the argument for [Client.Resolve], with ErrUnknown. It is empty while the write
	// is still in flight; see [Error.Wait]. Keep it secret: it contains a session token.
	RequestID string
	// Shared is true if RequestID also covers increments of other callers.
	Shared bool

	cause    error
	inFlight *call
}

// Error returns the message. It does not contain the request id.
func (e *Error) Error() string {
	if e.cause != nil {
		return e.Kind.Error() + ": " + e.Message + ": " + e.cause.Error()
	}
	return e.Kind.Error() + ": " + e.Message
}

// Is reports whether target is the error's kind or code.
func (e *Error) Is(target error) bool {
	return target == e.Kind || e.Code != OK && target == e.Code
}

// Unwrap returns the context's error or [ErrClosed], if that has ended the call.
func (e *Error) Unwrap() error {
	return e.cause
}

// Wait returns the outcome of a write whose context ended while it was in flight. It waits until
// the write or ctx ends. The results are as for [Counters.IncrementMany]. For any other error,
// Wait returns that error immediately.
func (e *Error) Wait(ctx context.Context) ([]Result, error) {
	call := e.inFlight
	if call == nil {
		return nil, e
	}
	if !call.wait(ctx) {
		return nil, call.abandoned(ctx.Err())
	}
	return call.reply.results, call.reply.err()
}

func notApplied(cause error) *Error {
	return &Error{Kind: ErrUnreachable, Message: "nothing was applied", cause: cause}
}
