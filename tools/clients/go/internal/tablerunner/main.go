// Tablerunner runs requests.txt with the Go client. tools/xtask/src/clients/table.rs describes the
// input.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"time"

	"dkc.invalid/dkc"
)

// The words of a request.
const (
	verb = iota
	namespace
	key
	number
	minimum
	maximum
	ttl
	at
	every
	periods
	keep
	offset
	idTTL
	id
	zone
	also
	metered
	groups
	above
	oneShard
)

var units = map[string]dkc.CalendarUnit{"day": dkc.Day, "week": dkc.Week, "month": dkc.Month}

type request []string

func (r request) has(word int) bool { return r[word] != "-" }

func (r request) integer(word int) int64 {
	value, _ := strconv.ParseInt(r[word], 10, 64) // 0 if it is not set.
	return value
}

func (r request) seconds(word int) time.Duration { return time.Duration(r.integer(word)) * time.Second }

func (r request) options(more ...dkc.Option) []dkc.Option {
	if r.has(minimum) {
		more = append(more, dkc.Min(r.integer(minimum)))
	}
	if r.has(maximum) {
		more = append(more, dkc.Max(r.integer(maximum)))
	}
	if r.has(idTTL) {
		more = append(more, dkc.IDTTL(r.seconds(idTTL)))
	}
	if unit, ok := units[r[every]]; ok {
		more = append(more, dkc.Calendar(unit, strings.TrimPrefix(r[zone], "-"), 60))
	} else if r.has(every) {
		more = append(more, dkc.ResetEvery(r.seconds(every), 60))
	}
	if r.has(also) {
		more = append(more, dkc.Also(strings.Split(r[also], ",")...))
	}
	if r.has(metered) {
		more = append(more, dkc.Metered())
	}
	if r.has(oneShard) {
		more = append(more, dkc.OneShard())
	}
	if r.has(groups) {
		more = append(more, dkc.Groups())
	}
	if r.has(above) {
		more = append(more, dkc.Above(int(r.integer(above))))
	}
	if r.has(keep) {
		more = append(more, dkc.Keep(int(r.integer(keep))))
	}
	return append(more, dkc.TTL(r.seconds(ttl)))
}

func (r request) run(ctx context.Context, client *dkc.Client) (result any, err error) {
	counters := client.Counters
	if r.has(namespace) {
		counters = client.Namespace(r[namespace])
	}
	if r.has(at) {
		counters = counters.At(time.Unix(r.integer(at), 0))
	}
	switch r[verb] {
	case "create":
		_, err = client.CreateNamespace(ctx, r[namespace], r.options()...)
	case "ensure":
		_, err = client.CreateNamespace(ctx, r[namespace], r.options(dkc.ExistOK())...)
	case "incr":
		if r.has(id) {
			count, isNew, err := counters.IncrementOnce(ctx, r[key], r.integer(number), r[id], r.options()...)
			if !isNew && (err == nil || errors.Is(err, dkc.ErrOutOfBounds)) {
				fmt.Print("duplicate ")
			}
			return count, err
		}
		return counters.Increment(ctx, r[key], r.integer(number), r.options()...)
	case "reserve":
		hold, err := counters.Reserve(ctx, r[key], r.integer(number), r[id], r.seconds(ttl), r.options()...)
		if errors.Is(err, dkc.ErrOutOfBounds) {
			return fmt.Sprintf("limit %d %d", hold.Count, hold.Held), nil
		}
		return describe(hold), err
	case "settle", "correct":
		send := counters.Settle
		if r[verb] == "correct" {
			send = counters.Correct
		}
		count, isNew, err := send(ctx, r[key], r.integer(number), r[id], r.options()...)
		if !isNew && err == nil {
			fmt.Print("duplicate ")
		}
		return count, err
	case "release":
		wasHeld, err := counters.Release(ctx, r[key], r[id], r.options()...)
		if wasHeld {
			return "yes", err
		}
		return "no", err
	case "lookup":
		found, err := counters.Lookup(ctx, r[key], strings.TrimPrefix(r[id], "-"))
		return describe(found), err
	case "allowed":
		found, err := counters.Lookup(ctx, r[key], "")
		return limitOr("none", found.Limit, found.HasLimit), err
	case "erase":
		_, err = counters.Erase(ctx, r[key])
	case "cap":
		return counters.Increment(ctx, r[key], r.integer(number), r.options(dkc.Saturate())...)
	case "get":
		return counters.Get(ctx, r[key])
	case "delete":
		results, err := counters.Delete(ctx, r[key])
		if err != nil {
			return nil, err
		}
		return results[0].Count, nil
	case "set":
		_, err = counters.Set(ctx, r[key], r.integer(number), r.options()...)
	case "expire":
		_, err = counters.Expire(ctx, r[key], r.seconds(ttl))
	case "expires":
		reading, err := counters.GetMany(ctx, []string{r[key]})
		if err == nil && reading.Entries[0].TTL > 0 {
			return "yes", nil
		}
		return "no", err
	case "rank":
		return counters.Rank(ctx, r[key])
	case "keys":
		return counters.CountKeys(ctx, r.options()...)
	case "change":
		err = client.SetNamespace(ctx, r[namespace], r.options()...)
	case "close":
		err = client.ClosePeriods(ctx, r[namespace], time.Unix(r.integer(at), 0))
	case "reopen":
		if !r.has(at) {
			return "ok", client.ReopenAllPeriods(ctx, r[namespace])
		}
		err = client.ReopenPeriod(ctx, r[namespace], time.Unix(r.integer(at), 0))
	case "clear":
		err = client.ClearNamespace(ctx, r[namespace])
	case "drop":
		err = client.DropNamespace(ctx, r[namespace])
	default:
		return r.rows(ctx, client, counters)
	}
	return "ok", err
}

// rows runs the verbs whose results have several words.
func (r request) rows(ctx context.Context, client *dkc.Client, counters dkc.Counters) (text string, err error) {
	switch r[verb] {
	case "series":
		series, err := counters.Series(ctx, r[key], int(r.integer(periods)))
		for _, period := range series {
			text += fmt.Sprintf("%d ", period.Count)
		}
		return text, err
	case "top":
		return entries(counters.TopOfPeriods(ctx, int(r.integer(number)), int(r.integer(periods))))
	case "range":
		return entries(counters.Range(ctx, int(r.integer(offset)), int(r.integer(number))))
	case "list":
		err := counters.Items(ctx, strings.TrimPrefix(r[key], "-"), func(key string, count int64) error {
			text += fmt.Sprintf("%s=%d ", key, count)
			return nil
		}, r.options()...)
		return text, err
	case "holds":
		holds, err := counters.Holds(ctx, r[key])
		for _, hold := range holds {
			text += fmt.Sprintf("%d ", hold.Amount)
		}
		return text, err
	case "usage":
		rows, err := counters.Usage(ctx, "", r.options()...)
		for _, row := range rows {
			text += fmt.Sprintf("%s=%d+%d/%s ", row.Key, row.Count, row.Held, limitOr("", row.Limit, row.HasLimit))
		}
		return text, err
	case "settings":
		all, err := client.Namespaces(ctx)
		for _, settings := range all {
			if settings.Name == r[namespace] {
				text = fmt.Sprintf("%d %d %v %d", settings.Min, settings.Max, periodOf(settings), settings.Keep)
			}
		}
		return text, err
	}
	return "", errors.New("no such verb")
}

func entries(reading dkc.Reading, err error) (string, error) {
	text := ""
	for _, entry := range reading.Entries {
		text += fmt.Sprintf("%s=%d ", entry.Key, entry.Count)
	}
	return text, err
}

func limitOr(none string, limit int64, hasLimit bool) string {
	if !hasLimit {
		return none
	}
	return fmt.Sprint(limit)
}

func describe(hold dkc.HoldResult) string {
	return fmt.Sprintf("%v %d %d", hold.State, hold.Count, hold.Held)
}

func periodOf(settings dkc.NamespaceSettings) any {
	for name, unit := range units {
		if unit == settings.Unit {
			return name + " in " + settings.Zone
		}
	}
	return settings.Every.Seconds()
}

func main() {
	client, err := dkc.Open(dkc.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		r := request(strings.Fields(lines.Text()))
		switch result, err := r.run(context.Background(), client); {
		case err == nil:
			fmt.Println(result)
		case r[verb] == "incr" && errors.Is(err, dkc.ErrOutOfBounds):
			fmt.Println("limit", result)
		case errors.Is(err, dkc.ErrInvalid):
			fmt.Println("invalid")
		case errors.Is(err, dkc.ErrPeriodClosed):
			fmt.Println("closed")
		case errors.Is(err, dkc.ErrRefused):
			fmt.Println("refused")
		default:
			fmt.Println(err)
		}
	}
}
