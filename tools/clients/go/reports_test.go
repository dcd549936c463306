package dkc

import (
	"fmt"
	"io"
	"math/rand"
	"sort"
	"strconv"
	"strings"
	"testing"
	"time"
)

func scale(t *testing.T) int {
	return must(strconv.Atoi(variable(t, "DKC_TEST_INCREMENTS")))
}

func TestReportListsEachKeyOnceForAUserOfOneNamespace(t *testing.T) {
	options, name, keys := secure(t), unique(), scale(t)
	admin := open(t, options)
	counters := must(admin.CreateNamespace(background, name))
	var batch []Increment
	for i := 0; i < keys; i++ {
		if batch = append(batch, Increment{strconv.Itoa(i), int64(i)}); len(batch) == MaxBatchKeys || i == keys-1 {
			must(counters.IncrementMany(background, batch, NoCounts()))
			batch = nil
		}
	}
	_, options.Token, _ = strings.Cut(strings.TrimSpace(cli(t, "user", "create", name, "--may", "read", "-n", name, "--home", name, "-o", "csv")), ",")
	reader, seen := open(t, options), map[int64]bool{}
	check(t, reader.Namespace(name).Items(background, "", func(key string, count int64) error {
		if seen[count] || key != strconv.FormatInt(count, 10) {
			return fmt.Errorf("wrong or repeated: %s=%d", key, count)
		}
		seen[count] = true
		return nil
	}))
	equal(t, len(seen), keys)
	stop := func(string, int64) error { return io.EOF }
	equal(t, counters.Items(background, "", stop), io.EOF)
	matches(t, reader.Items(background, "", stop), ErrRefused, ErrForbidden)
	matches(t, reader.DropNamespace(background, name), ErrRefused, ErrForbidden)
	check(t, admin.DropNamespace(background, name))
}

func TestRanksAndRangesAreExactAtAnyDepth(t *testing.T) {
	board, batch := newNamespace(t, open(t, plain(t))), make([]Increment, 15_000)
	for i := range batch {
		// The keys are in the order of their ranks, and each hundred is tied.
		batch[i] = Increment{fmt.Sprintf("%05d", i), int64(-i / 100)}
	}
	must(board.IncrementMany(background, batch))
	equal(t, must(board.Rank(background, "12345")), 12_346)
	equal(t, must(board.Ranks(background, []string{"12345", "missing", "00000"})), []int{12_346, 0, 1})
	equal(t, must(board.Around(background, "12399", 1)), []RankedEntry{{12_399, "12398", -123}, {12_400, "12399", -123}, {12_401, "12400", -124}})
	equal(t, len(must(board.Around(background, "missing", 1))), 0)
	matches(t, failure(board.Around(background, "12399", -1)), ErrInvalid)
	equal(t, must(board.Range(background, 12_399, 2)).Entries, []Entry{{Key: "12399", Count: -123, Exists: true}, {Key: "12400", Count: -124, Exists: true}})
	equal(t, len(must(board.Range(background, 14_999, MaxTopKeys)).Entries), 1)
	matches(t, failure(board.Range(background, -1, 1)), ErrInvalid)
}

func TestReportFindsTheExactTopOfRandomTables(t *testing.T) {
	client, name, now, random := open(t, plain(t)), unique(), time.Now(), rand.New(rand.NewSource(1))
	hours := must(client.CreateNamespace(background, name, ResetEvery(time.Hour, 5)))
	for table := 0; table < scale(t)/1000; table++ {
		check(t, client.ClearNamespace(background, name))
		k, periods, sums := 1+random.Intn(4), 1+random.Intn(3), map[string]int64{}
		for age := 0; age < periods; age++ {
			var batch []Increment
			lowest := random.Int63n(7) - 5
			for _, number := range random.Perm(50)[:4+random.Intn(46)] {
				key, delta := strconv.Itoa(number), lowest+random.Int63n(5)
				batch, sums[key] = append(batch, Increment{key, delta}), sums[key]+delta
			}
			must(hours.At(now.Add(-time.Duration(age)*time.Hour)).IncrementMany(background, batch))
		}
		var want []Entry
		for key, sum := range sums {
			want = append(want, Entry{Key: key, Count: sum, Exists: true})
		}
		sort.Slice(want, func(i, j int) bool {
			return want[i].Count > want[j].Count || want[i].Count == want[j].Count && want[i].Key < want[j].Key
		})
		equal(t, must(hours.At(now).TopOfPeriods(background, k, periods)).Entries, want[:k])
	}
}

func TestReportHasEachPeriodOnce(t *testing.T) {
	seconds := newNamespace(t, open(t, plain(t)), ResetEvery(time.Second, 200))
	for run := 0; run < scale(t)/1000; run++ {
		series := must(seconds.Series(background, "a", 5))
		equal(t, len(series), 5)
		for i, period := range series {
			equal(t, period.Start.Sub(series[0].Start), time.Duration(i)*time.Second)
		}
	}
}

func TestReportHasCalendarMonthsInTheirZone(t *testing.T) {
	now := time.Now().In(must(time.LoadLocation("Europe/Berlin")))
	months := newNamespace(t, open(t, plain(t)), Calendar(Month, "Europe/Berlin", 13))
	series := must(months.At(now).Series(background, "a", 12))
	equal(t, len(series), 12)
	for i, period := range series {
		want := time.Date(now.Year(), now.Month()+time.Month(i-11), 1, 0, 0, 0, 0, now.Location())
		equal(t, period.Start.Format(time.RFC3339), want.Format(time.RFC3339))
	}
}
