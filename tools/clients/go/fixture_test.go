package dkc

// The tests need the clusters that "cargo xtask clients go" starts. They pause and kill servers,
// so they do not run in parallel.

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"reflect"
	"strings"
	"testing"
	"time"
)

// patience bounds waits that end much sooner unless the test fails.
const patience = time.Minute

var background = context.Background()

func variable(t *testing.T, name string) string {
	t.Helper()
	value := os.Getenv(name)
	if value == "" {
		t.Fatalf("%s is not set; run the tests with: cargo xtask clients go", name)
	}
	return value
}

func plain(t *testing.T) Options {
	return Options{Endpoints: strings.Split(variable(t, "DKC_ENDPOINTS"), ","), Timeout: patience}
}

func secure(t *testing.T) Options {
	return Options{
		Endpoints:       strings.Split(variable(t, "DKC_TEST_TLS_ENDPOINTS"), ","),
		CredentialsFile: variable(t, "DKC_TEST_TLS_CREDENTIALS"),
		Timeout:         patience,
	}
}

func sharingEvents(options Options) Options {
	options.ShareEvents = true
	return options
}

func open(t *testing.T, options Options) *Client {
	t.Helper()
	client, err := Open(options)
	check(t, err)
	t.Cleanup(func() { check(t, client.Close()) })
	return client
}

// unique returns a name for a key or a namespace that no other test or run has used.
func unique() string {
	return fmt.Sprintf("go-%x", time.Now().UnixNano())
}

func newNamespace(t *testing.T, client *Client, options ...Option) Counters {
	t.Helper()
	counters, err := client.CreateNamespace(background, unique(), options...)
	check(t, err)
	return counters
}

// control sends one command to the fixture, and waits until it is carried out.
func control(t *testing.T, command string) {
	t.Helper()
	connection, err := net.Dial("tcp", variable(t, "DKC_TEST_CONTROL"))
	check(t, err)
	defer connection.Close()
	check(t, connection.SetDeadline(time.Now().Add(2*patience)))
	_, err = fmt.Fprintln(connection, command)
	check(t, err)
	line, err := bufio.NewReader(connection).ReadString('\n')
	check(t, err)
	equal(t, line, "ok\n")
}

// pause stops the servers of the plain cluster until resume is called, or the test ends.
func pause(t *testing.T) (resume func()) {
	resume = func() { control(t, "resume plain") }
	t.Cleanup(resume)
	control(t, "pause plain")
	return resume
}

// cli runs the command dkc against the secure cluster, and returns its output.
func cli(t *testing.T, arguments ...string) string {
	t.Helper()
	options := secure(t)
	arguments = append(arguments, "--endpoints", strings.Join(options.Endpoints, ","), "--credentials", options.CredentialsFile)
	command := exec.Command(variable(t, "DKC_TEST_CLI"), arguments...)
	command.Stderr = os.Stderr
	output, err := command.Output()
	check(t, err)
	return string(output)
}

func eventually(t *testing.T, what string, condition func() bool) {
	t.Helper()
	for start := time.Now(); !condition(); time.Sleep(time.Millisecond) {
		if time.Since(start) > patience {
			t.Fatalf("it never happened that %s", what)
		}
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func equal[T any](t *testing.T, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("got %+v, want %+v", got, want)
	}
}

// must returns the value of a call that has to succeed.
func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// failure drops the value of a call that has to fail.
func failure[T any](_ T, err error) error {
	return err
}

// matches checks that err is of this kind and no other, and also matches the details.
func matches(t *testing.T, err, kind error, details ...error) *Error {
	t.Helper()
	var e *Error
	if !errors.As(fmt.Errorf("wrapped: %w", err), &e) {
		t.Fatalf("got %v, want %v", err, kind)
	}
	for _, other := range []error{ErrInvalid, ErrUnreachable, ErrRefused, ErrPartial, ErrUnknown, ErrFailed} {
		if errors.Is(err, other) != (other == kind) {
			t.Fatalf("got %v, want only %v", err, kind)
		}
	}
	for _, detail := range details {
		if !errors.Is(err, detail) {
			t.Fatalf("got %v, want %v", err, detail)
		}
	}
	return e
}

// outcome is what Increment or IncrementOnce has returned.
type outcome struct {
	count int64
	isNew bool
	err   error
}

// start calls Increment in a goroutine.
func start(ctx context.Context, counters Counters, key string, delta int64, options ...Option) <-chan outcome {
	done := make(chan outcome, 1)
	go func() {
		count, err := counters.Increment(ctx, key, delta, options...)
		done <- outcome{count: count, err: err}
	}()
	return done
}

// startEvent calls IncrementOnce in a goroutine.
func startEvent(ctx context.Context, counters Counters, event Event, options ...Option) <-chan outcome {
	done := make(chan outcome, 1)
	go func() {
		count, isNew, err := counters.IncrementOnce(ctx, event.Key, event.Delta, event.ID, options...)
		done <- outcome{count, isNew, err}
	}()
	return done
}

// manual is a client whose driver the test runs step by step, so that it chooses which calls meet.
type manual struct {
	*Client
	t       *testing.T
	running bool
}

func openManual(t *testing.T, options Options) *manual {
	m := &manual{Client: &Client{Counters{driver: must(newDriver(options))}}, t: t}
	t.Cleanup(func() {
		m.run()
		check(t, m.Close())
	})
	return m
}

// warmUp completes one increment. After that the client is connected, has a session, and knows the shards.
// With a short timeout, that may take several attempts on a busy machine.
func (m *manual) warmUp(counters Counters) {
	eventually(m.t, "an increment succeeded", func() bool {
		done := start(background, counters, unique(), 1)
		eventually(m.t, "an increment ended", func() bool { return !m.driver.work() && len(done) > 0 })
		return (<-done).err == nil
	})
}

// enqueue starts an increment, and waits until it is in the queue.
func (m *manual) enqueue(ctx context.Context, counters Counters, key string, delta int64, options ...Option) <-chan outcome {
	before := m.driver.queue.len()
	done := start(ctx, counters, key, delta, options...)
	eventually(m.t, "the call was queued", func() bool { return m.driver.queue.len() > before })
	return done
}

// enqueueEvent does the same for an event.
func (m *manual) enqueueEvent(ctx context.Context, counters Counters, event Event, options ...Option) <-chan outcome {
	before := m.driver.queue.len()
	done := startEvent(ctx, counters, event, options...)
	eventually(m.t, "the call was queued", func() bool { return m.driver.queue.len() > before })
	return done
}

// run leaves the rest to the driver's goroutine.
func (m *manual) run() {
	if !m.running {
		m.running = true
		go m.driver.run()
	}
}
