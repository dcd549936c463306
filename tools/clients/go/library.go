package dkc

/*
#cgo pkg-config: dkc
#include <dkc.h>
#include <stdlib.h>

enum {
    GO_INCREMENT, GO_GET, GO_DELETE, GO_SET, GO_EXPIRE, GO_TOP, GO_RESOLVE, GO_CREATE_NAMESPACE,
    GO_SERIES, GO_TOP_OF_PERIODS, GO_RANK, GO_LIST, GO_LIST_NAMESPACES, GO_SET_NAMESPACE, GO_CLEAR_NAMESPACE, GO_DROP_NAMESPACE,
    GO_INCREMENT_ONCE, GO_THROTTLE, GO_RESERVE, GO_SETTLE, GO_RELEASE, GO_LOOKUP, GO_RANGE,
    GO_CLOSE_PERIODS, GO_FORCE_CLOSE_PERIODS, GO_REOPEN_PERIOD, GO_REOPEN_ALL_PERIODS, GO_RANKS, GO_AROUND,
    GO_CORRECT, GO_ERASE, GO_USAGE, GO_HOLDS, GO_RELEASE_HANDLE, GO_COUNT_KEYS
};

// Go may not pass a struct that points to Go's memory, so this function puts the pointers in.
// The library keeps none of them.
static int32_t go_submit(dkc_client *client, int operation, dkc_request request, dkc_bucket bucket, const char *namespace_name,
                         uint32_t count, const uint8_t *keys, const uint32_t *ends, const int64_t *deltas,
                         const uint8_t *ids, const uint32_t *id_ends, uint32_t id_ttl_seconds, uint32_t unit, const char *zone,
                         uint64_t offset, uint32_t k, uint32_t periods, uint32_t period_seconds, int64_t periods_kept,
                         uint32_t also_count, const uint8_t *also_keys, const uint32_t *also_ends, const uint32_t *per_call,
                         int64_t above_percent, const char *id, uint64_t tag) {
    // An empty key has no address in Go.
    dkc_batch batch = {.size = sizeof batch, .count = count, .keys = keys ? keys : (const uint8_t *)"", .ends = ends, .deltas = deltas};
    dkc_event_ids event_ids = {.size = sizeof event_ids, .ttl_seconds = id_ttl_seconds, .ids = ids, .ends = id_ends};
    dkc_also also = {.size = sizeof also, .count = also_count, .keys = also_keys, .ends = also_ends, .per_call = per_call};
    request.also = also_count > 0 ? &also : NULL;
    bucket.size = sizeof bucket;
    request.size = sizeof request;
    request.namespace_name = namespace_name;
    request.id_ttl_seconds = id_ttl_seconds;
    switch (operation) {
    case GO_INCREMENT: return dkc_increment(client, &batch, &request, tag);
    case GO_INCREMENT_ONCE: return dkc_increment_once(client, &batch, &event_ids, &request, tag);
    case GO_RESERVE: return dkc_reserve(client, &batch, &event_ids, &request, tag);
    case GO_SETTLE: return dkc_settle(client, &batch, &event_ids, &request, tag);
    case GO_RELEASE: return dkc_release(client, &batch, &event_ids, &request, tag);
    case GO_LOOKUP: return dkc_lookup(client, &batch, &event_ids, &request, tag);
    case GO_CORRECT: return dkc_correct(client, &batch, &event_ids, &request, tag);
    case GO_ERASE: return dkc_erase(client, batch.keys, ends[0], &request, tag);
    case GO_USAGE: return dkc_usage(client, batch.keys, ends[0], above_percent, &request, tag);
    case GO_HOLDS: return dkc_holds(client, batch.keys, ends[0], &request, tag);
    case GO_RELEASE_HANDLE: return dkc_release_handle(client, batch.keys, ends[0], id, &request, tag);
    case GO_THROTTLE: return dkc_throttle(client, &batch, &bucket, &request, tag);
    case GO_GET: return dkc_get(client, &batch, &request, tag);
    case GO_DELETE: return dkc_delete(client, &batch, &request, tag);
    case GO_SET: return dkc_set(client, &batch, &request, tag);
    case GO_EXPIRE: return dkc_expire(client, &batch, &request, tag);
    case GO_TOP: return dkc_top(client, k, &request, tag);
    case GO_RESOLVE: return dkc_resolve(client, id ? id : "", &request, tag);
    case GO_SERIES: return dkc_series(client, batch.keys, ends[0], periods, &request, tag);
    case GO_TOP_OF_PERIODS: return dkc_top_of_periods(client, k, periods, &request, tag);
    case GO_RANK: return dkc_rank(client, batch.keys, ends[0], &request, tag);
    case GO_RANKS: return dkc_ranks(client, &batch, &request, tag);
    case GO_AROUND: return dkc_around(client, batch.keys, ends[0], k, &request, tag);
    case GO_COUNT_KEYS: return dkc_count_keys(client, &request, tag);
    case GO_RANGE: return dkc_range(client, offset, k, &request, tag);
    case GO_LIST: return dkc_list(client, batch.keys, ends[0], id, &request, tag);
    case GO_LIST_NAMESPACES: return dkc_list_namespaces(client, &request, tag);
    case GO_SET_NAMESPACE: return dkc_set_namespace(client, periods_kept, &request, tag);
    case GO_CLEAR_NAMESPACE: return dkc_clear_namespace(client, &request, tag);
    case GO_DROP_NAMESPACE: return dkc_drop_namespace(client, &request, tag);
    case GO_CLOSE_PERIODS: return dkc_close_periods(client, &request, tag);
    case GO_FORCE_CLOSE_PERIODS: return dkc_force_close_periods(client, &request, tag);
    case GO_REOPEN_PERIOD: return dkc_reopen_period(client, &request, tag);
    case GO_REOPEN_ALL_PERIODS: return dkc_reopen_all_periods(client, &request, tag);
    default:
        if (unit != 0) return dkc_create_calendar_namespace(client, unit, zone, (uint32_t)periods_kept, &request, tag);
        return dkc_create_namespace(client, period_seconds, (uint32_t)periods_kept, &request, tag);
    }
}
*/
import "C"

import (
	"fmt"
	"math"
	"os"
	"strings"
	"syscall"
	"time"
	"unsafe"
)

// Limits of requests.
const (
	MaxKeyBytes  = C.DKC_KEY_BYTES_MAX  // The maximum length of a key: 1,024.
	MaxBatchKeys = C.DKC_BATCH_KEYS_MAX // The maximum number of keys in a batch: 16,384.
	MaxTopKeys   = C.DKC_TOP_KEYS_MAX   // The largest k for [Counters.Top]: 10,000.
	MaxIDBytes   = C.DKC_ID_BYTES_MAX   // The maximum length of an event id: 256.
	MaxAlsoKeys  = C.DKC_ALSO_KEYS_MAX  // The maximum number of keys for [Also]: 8.
)

const (
	maxBatchBytes = C.DKC_BATCH_BYTES_MAX
	// A batch with this many keys or events fits into a request, however long they are.
	maxSharedKeys        = maxBatchBytes / (MaxKeyBytes + C.DKC_KEY_OVERHEAD_BYTES)
	maxSharedEvents      = maxBatchBytes / (MaxKeyBytes + MaxIDBytes + C.DKC_EVENT_OVERHEAD_BYTES)
	maxSharedLinkedCalls = maxBatchBytes / (MaxKeyBytes + MaxIDBytes + C.DKC_EVENT_OVERHEAD_BYTES + 1) / (1 + MaxAlsoKeys)

	flagMinimum  = C.DKC_MINIMUM
	flagMaximum  = C.DKC_MAXIMUM
	flagSaturate = C.DKC_SATURATE
	flagNoCounts = C.DKC_NO_COUNTS
	flagLocal    = C.DKC_LOCAL
	flagExistOK  = C.DKC_EXIST_OK
	flagFailFast = C.DKC_FAIL_FAST
	flagMetered  = C.DKC_METERED
	flagGroups   = C.DKC_GROUPS
	flagOneShard = C.DKC_ONE_SHARD

	roleNone    = C.DKC_ROLE_NONE
	roleMetered = C.DKC_ROLE_METERED
	roleLimits  = C.DKC_ROLE_LIMITS
	roleTopUps  = C.DKC_ROLE_TOPUPS

	defaultRetention = C.DKC_DEFAULT_RETENTION

	unitDay   = C.DKC_DAY
	unitWeek  = C.DKC_WEEK
	unitMonth = C.DKC_MONTH

	stateUnknown = C.DKC_STATE_UNKNOWN
	stateHeld    = C.DKC_STATE_HELD
	stateCounted = C.DKC_STATE_COUNTED
	stateRefused = C.DKC_STATE_REFUSED

	fateApplied       = C.DKC_FATE_APPLIED
	fateNotApplied    = C.DKC_FATE_NOT_APPLIED
	fatePartlyApplied = C.DKC_FATE_PARTLY_APPLIED
	fateForgotten     = C.DKC_FATE_FORGOTTEN

	codeOK              = C.DKC_CODE_OK
	codeMalformed       = C.DKC_CODE_MALFORMED
	codeTooLarge        = C.DKC_CODE_TOO_LARGE
	codeUnsupported     = C.DKC_CODE_UNSUPPORTED
	codeOverflow        = C.DKC_CODE_OVERFLOW
	codeOverloaded      = C.DKC_CODE_OVERLOADED
	codeUnavailable     = C.DKC_CODE_UNAVAILABLE
	codeMemoryFull      = C.DKC_CODE_MEMORY_FULL
	codeDiskFull        = C.DKC_CODE_DISK_FULL
	codeWrongShard      = C.DKC_CODE_WRONG_SHARD
	codeShuttingDown    = C.DKC_CODE_SHUTTING_DOWN
	codeForgotten       = C.DKC_CODE_FORGOTTEN
	codeSessionExpired  = C.DKC_CODE_SESSION_EXPIRED
	codeOtherContent    = C.DKC_CODE_OTHER_CONTENT
	codeFenced          = C.DKC_CODE_FENCED
	codeSessionTaken    = C.DKC_CODE_SESSION_TAKEN
	codeBadSession      = C.DKC_CODE_BAD_SESSION
	codeScanLost        = C.DKC_CODE_SCAN_LOST
	codeRefused         = C.DKC_CODE_REFUSED
	codeOutOfBounds     = C.DKC_CODE_OUT_OF_BOUNDS
	codeNoKey           = C.DKC_CODE_NO_KEY
	codeNoNamespace     = C.DKC_CODE_NO_NAMESPACE
	codeNoPeriod        = C.DKC_CODE_NO_PERIOD
	codeForbidden       = C.DKC_CODE_FORBIDDEN
	codeUnauthenticated = C.DKC_CODE_UNAUTHENTICATED
	codeTooOld          = C.DKC_CODE_TOO_OLD
	codePeriodClosed    = C.DKC_CODE_PERIOD_CLOSED
	codeHoldsRemain     = C.DKC_CODE_HOLDS_REMAIN
	codeOmitsGroup      = C.DKC_CODE_OMITS_GROUP
	codeOmitsHeldKey    = C.DKC_CODE_OMITS_HELD_KEY
)

const lastChance = C.DKC_LAST_CHANCE_US * time.Microsecond

// minLibraryVersion is the oldest libdkc that behaves as this module documents, as dkc_version() returns it.
const minLibraryVersion = 13_000

func checkLibraryVersion(version uint32) error {
	if version >= minLibraryVersion {
		return nil
	}
	text := func(v uint32) string { return fmt.Sprintf("%d.%d.%d", v/1_000_000, v/1000%1000, v%1000) }
	message := fmt.Sprintf("libdkc %s is too old; install %s or later", text(version), text(minLibraryVersion))
	return &Error{Kind: ErrFailed, Message: message}
}

// admission is what the library's backpressure says about a request.
type admission int

const (
	admitted  admission = iota
	full                // No request is accepted now.
	wouldWait           // Too many requests wait for a fault. Others are accepted.
)

// operation names a function of the library.
type operation int

const (
	opIncrement        operation = C.GO_INCREMENT
	opIncrementOnce    operation = C.GO_INCREMENT_ONCE
	opThrottle         operation = C.GO_THROTTLE
	opGet              operation = C.GO_GET
	opDelete           operation = C.GO_DELETE
	opSet              operation = C.GO_SET
	opExpire           operation = C.GO_EXPIRE
	opTop              operation = C.GO_TOP
	opResolve          operation = C.GO_RESOLVE
	opCreateNamespace  operation = C.GO_CREATE_NAMESPACE
	opSeries           operation = C.GO_SERIES
	opTopOfPeriods     operation = C.GO_TOP_OF_PERIODS
	opRank             operation = C.GO_RANK
	opList             operation = C.GO_LIST
	opListNamespaces   operation = C.GO_LIST_NAMESPACES
	opSetNamespace     operation = C.GO_SET_NAMESPACE
	opClearNamespace   operation = C.GO_CLEAR_NAMESPACE
	opDropNamespace    operation = C.GO_DROP_NAMESPACE
	opReserve          operation = C.GO_RESERVE
	opSettle           operation = C.GO_SETTLE
	opRelease          operation = C.GO_RELEASE
	opLookup           operation = C.GO_LOOKUP
	opRange            operation = C.GO_RANGE
	opRanks            operation = C.GO_RANKS
	opAround           operation = C.GO_AROUND
	opCountKeys        operation = C.GO_COUNT_KEYS
	opClosePeriods     operation = C.GO_CLOSE_PERIODS
	opForceClose       operation = C.GO_FORCE_CLOSE_PERIODS
	opReopenPeriod     operation = C.GO_REOPEN_PERIOD
	opReopenAllPeriods operation = C.GO_REOPEN_ALL_PERIODS
	opCorrect          operation = C.GO_CORRECT
	opErase            operation = C.GO_ERASE
	opUsage            operation = C.GO_USAGE
	opHolds            operation = C.GO_HOLDS
	opReleaseHandle    operation = C.GO_RELEASE_HANDLE
)

// library is a client of libdkc, for one goroutine at a time. All cgo and unsafe code is in this
// file, and no pointer to the library's memory leaves it.
type library struct {
	client *C.dkc_client
	// The timeout of a request.
	timeout time.Duration
}

func openLibrary(options Options) (library, error) {
	if err := checkLibraryVersion(uint32(C.dkc_version())); err != nil {
		return library{}, err
	}
	if options.Timeout < 0 || !fitsUint32(int64(options.MaxRequests)) {
		return library{}, &Error{Kind: ErrInvalid, Message: "Timeout or MaxRequests is out of range"}
	}
	o := C.dkc_options{
		size:         C.sizeof_dkc_options,
		requests_max: C.uint32_t(options.MaxRequests),
		timeout_us:   C.uint64_t(roundUp(options.Timeout, time.Microsecond)),
	}
	for field, text := range map[**C.char]string{
		&o.endpoints:        strings.Join(options.Endpoints, ","),
		&o.name:             options.Name,
		&o.credentials:      options.CredentialsFile,
		&o.credentials_text: options.Credentials,
		&o.token:            options.Token,
	} {
		if !isCString(text) {
			return library{}, &Error{Kind: ErrInvalid, Message: "an option contains a NUL byte"}
		}
		*field = C.CString(text)
		defer C.free(unsafe.Pointer(*field))
	}
	var l library
	if C.dkc_open(&o, &l.client) != C.DKC_OK {
		defer l.close()
		return library{}, l.lastError()
	}
	l.timeout = durationOf(C.dkc_timeout_us(l.client), time.Microsecond)
	return l, nil
}

func (l library) close() {
	C.dkc_close(l.client)
}

// events returns a duplicate of the library's descriptor, registered with Go's poller.
func (l library) events() (*os.File, error) {
	original := C.dkc_fd(l.client)
	if original < 0 {
		return nil, l.lastError()
	}
	fd, _, errno := syscall.Syscall(syscall.SYS_FCNTL, uintptr(original), syscall.F_DUPFD_CLOEXEC, 0)
	if errno != 0 {
		return nil, &Error{Kind: ErrFailed, Message: "cannot duplicate a descriptor", cause: errno}
	}
	// NewFile registers only non-blocking descriptors. A deadline can be set only if it did.
	err := syscall.SetNonblock(int(fd), true)
	file := os.NewFile(fd, "dkc")
	if err == nil {
		err = file.SetReadDeadline(time.Time{})
	}
	if err != nil {
		file.Close()
		return nil, &Error{Kind: ErrFailed, Message: "cannot poll a descriptor", cause: err}
	}
	return file, nil
}

// submit starts a request. If it is admitted and does not fail, next will return its reply.
// With more, the library may gather it with later ones, until next has no reply left.
func (l library) submit(r *request, tag uint64, more bool) (*Error, admission) {
	options := C.dkc_request{
		flags:        C.uint32_t(r.flags) | C.DKC_YIELD,
		at:           C.uint64_t(r.scope.at),
		minimum:      C.int64_t(r.minimum),
		maximum:      C.int64_t(r.maximum),
		ttl_ms:       C.uint64_t(r.ttlMillis),
		last_seconds: C.uint64_t(r.lastSeconds),
		timeout_us:   C.uint64_t(r.timeout / time.Microsecond),
	}
	if more {
		options.flags |= C.DKC_MORE_PER_CONNECTION
	}
	bucket := C.dkc_bucket{
		rate:      C.uint64_t(r.bucket.Rate),
		period_ms: C.uint64_t(roundUp(r.bucket.Per, time.Millisecond)),
		burst:     C.uint64_t(r.bucket.Burst),
	}
	if r.bucket.Force {
		bucket.force = 1
	}
	b := r.batch
	status := C.go_submit(l.client, C.int(r.operation), options, bucket, cString(r.scope.namespace),
		C.uint32_t(len(b.ends)), (*C.uint8_t)(address(b.keys)), (*C.uint32_t)(address(b.ends)), (*C.int64_t)(address(b.deltas)),
		(*C.uint8_t)(address(r.ids.keys)), (*C.uint32_t)(address(r.ids.ends)), C.uint32_t(r.idTTLSeconds), C.uint32_t(r.unit), cString(r.zone),
		C.uint64_t(r.offset), C.uint32_t(r.k), C.uint32_t(r.periods), C.uint32_t(r.periodSeconds), C.int64_t(r.periodsKept),
		C.uint32_t(len(r.also.ends)), (*C.uint8_t)(address(r.also.keys)), (*C.uint32_t)(address(r.also.ends)), (*C.uint32_t)(address(r.alsoPerCall)),
		C.int64_t(r.abovePercent), cString(r.id), C.uint64_t(tag))
	switch status {
	case C.DKC_OK:
		return nil, admitted
	case C.DKC_FULL:
		return nil, full
	case C.DKC_WOULD_WAIT:
		return nil, wouldWait
	}
	return l.lastError(), admitted
}

// shardOf returns the shard of a request with one key, once a request in its namespace has succeeded.
func (l library) shardOf(r *request) uint32 {
	key := r.batch.keys
	return uint32(C.dkc_shard_of(l.client, cString(r.scope.namespace), unsafe.Pointer(address(key)), C.size_t(len(key))))
}

// cancel ends a request, so that next returns its reply at once.
func (l library) cancel(tag uint64) {
	C.dkc_cancel(l.client, C.uint64_t(tag))
}

// next does the library's I/O without waiting, and returns a reply if there is one.
func (l library) next() (tag uint64, r reply, ok bool) {
	result := C.dkc_next(l.client, 0)
	if result == nil {
		return 0, reply{}, false
	}
	r = reply{
		failure:    errorOf(result),
		since:      timeOf(result.since),
		age:        durationOf(result.age_us, time.Microsecond),
		resolution: Resolution{Fate: Fate(result.fate), Refused: int(result.refused)},
		rank:       int(result.rank),
		cursor:     C.GoString(result.cursor),
	}
	if result.count > 0 {
		r.copyColumns(result)
	}
	if r.failure != nil {
		r.limit = Limit{Min: int64(result.minimum), Max: int64(result.maximum), ResetsAt: timeOf(result.resets_at)}
		if len(r.results) == 1 {
			r.limit.TTL = r.results[0].TTL
		}
	}
	return uint64(result.tag), r, true
}

// copyColumns copies what is valid only until the next call of the library. Each column is nil or
// has result.count values.
func (r *reply) copyColumns(result *C.dkc_result) {
	count := int(result.count)
	r.results = make([]Result, count)
	for i, code := range column(result.codes, count) {
		r.results[i].Code = Code(code)
	}
	for i, value := range column(result.counts, count) {
		r.results[i].Count = int64(value)
	}
	for i, added := range column(result.added, count) {
		r.results[i].Added = int64(added)
	}
	for i, millis := range column(result.ttls_ms, count) {
		r.results[i].TTL = durationOf(millis, time.Millisecond)
	}
	for _, maxError := range column(result.errors, count) {
		r.maxErrors = append(r.maxErrors, uint64(maxError))
	}
	for _, duplicate := range column(result.duplicates, count) {
		r.duplicates = append(r.duplicates, duplicate != 0)
	}
	if result.held != nil {
		r.holds = make([]HoldResult, count)
		for i, held := range column(result.held, count) {
			r.holds[i] = HoldResult{Code: r.results[i].Code, Count: r.results[i].Count, Held: int64(held)}
		}
		for i, state := range column(result.states, count) {
			r.holds[i].State = State(state)
		}
	}
	for _, limit := range column(result.limits, count) {
		r.limits = append(r.limits, int64(limit))
	}
	for _, index := range column(result.key_indexes, count) {
		r.keyIndexes = append(r.keyIndexes, int(index))
	}
	for i, deadline := range column(result.deadlines, count) {
		handle := C.GoString(&column(result.handles, count*C.DKC_HANDLE_BYTES)[i*C.DKC_HANDLE_BYTES])
		r.listedHolds = append(r.listedHolds, ListedHold{Handle: handle, Amount: r.results[i].Count, Deadline: timeOf(deadline)})
	}
	for _, millis := range column(result.waits_ms, count) {
		r.waits = append(r.waits, durationOf(millis, time.Millisecond))
	}
	for _, rank := range column(result.ranks, count) {
		r.ranks = append(r.ranks, int(rank))
	}
	r.keys = unpack(result.keys, column(result.ends, count))
	for i, start := range column(result.starts, count) {
		r.series = append(r.series, PeriodCount{Start: time.Unix(int64(start), 0), Count: r.results[i].Count})
	}
	for i, offset := range column(result.utc_offsets, count) {
		r.series[i].Start = r.series[i].Start.In(time.FixedZone("", int(offset)))
	}
	zones := unpack(result.zones, column(result.zone_ends, count))
	for i, seconds := range column(result.period_seconds, count) {
		r.namespaces = append(r.namespaces, NamespaceSettings{
			Name:  r.keys[i],
			Every: time.Duration(seconds) * time.Second,
			Unit:  CalendarUnit(column(result.units, count)[i]),
			Zone:  zones[i],
			Keep:  int(column(result.periods_kept, count)[i]),
			Min:   int64(column(result.minimums, count)[i]),
			Max:   int64(column(result.maximums, count)[i]),
			IDTTL: time.Duration(column(result.id_ttl_seconds, count)[i]) * time.Second,
			Role:  Role(column(result.roles, count)[i]),

			ClosedThrough: timeOf(column(result.closed_through, count)[i]),
			Reopened:      timeOf(column(result.reopened, count)[i]),
			OneShard:      column(result.one_shard, count)[i] != 0,
		})
	}
}

// unpack copies strings that are packed like the keys of a batch.
func unpack(first *C.uint8_t, ends []C.uint32_t) []string {
	if ends == nil {
		return nil
	}
	bytes := column((*byte)(first), int(ends[len(ends)-1]))
	texts, start := make([]string, len(ends)), C.uint32_t(0)
	for i, end := range ends {
		texts[i], start = string(bytes[start:end]), end
	}
	return texts
}

func (l library) lastError() *Error {
	return errorOf(C.dkc_error(l.client))
}

// errorOf returns nil after success.
func errorOf(result *C.dkc_result) *Error {
	if result.status == C.DKC_OK {
		return nil
	}
	e := &Error{Kind: ErrFailed, Message: C.GoString(result.text)}
	switch result.status {
	case C.DKC_USAGE:
		e.Kind = ErrInvalid
	case C.DKC_UNREACHABLE:
		e.Kind, e.Code = ErrUnreachable, Code(result.code)
	case C.DKC_REFUSED:
		e.Kind, e.Code = ErrRefused, Code(result.code)
	case C.DKC_PARTIAL:
		e.Kind, e.Code = ErrPartial, Code(result.code)
	case C.DKC_UNKNOWN:
		// The code is left out. It is about one attempt, and another one may have been applied.
		e.Kind, e.RequestID = ErrUnknown, C.GoString(result.request_id)
	}
	return e
}

func codeText(code Code) string {
	return C.GoString(C.dkc_code_text(C.uint32_t(code)))
}

func timeOf(seconds C.uint64_t) time.Time {
	if seconds == 0 {
		return time.Time{}
	}
	return time.Unix(int64(seconds), 0)
}

func durationOf(units C.uint64_t, unit time.Duration) time.Duration {
	if uint64(units) > uint64(math.MaxInt64/unit) {
		return math.MaxInt64
	}
	return time.Duration(units) * unit
}

func column[T any](first *T, count int) []T {
	if first == nil {
		return nil
	}
	return unsafe.Slice(first, count)
}

func address[T any](values []T) *T {
	if len(values) == 0 {
		return nil
	}
	return &values[0]
}

func isCString(text string) bool {
	return strings.IndexByte(text, 0) < 0
}

// cString returns a copy in Go's memory that ends with a zero byte, or nil for an empty text.
func cString(text string) *C.char {
	if text == "" {
		return nil
	}
	bytes := make([]byte, len(text)+1)
	copy(bytes, text)
	return (*C.char)(unsafe.Pointer(&bytes[0]))
}
