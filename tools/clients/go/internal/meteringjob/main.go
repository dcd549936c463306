// Meteringjob is the Go job of tools/clients/python/tests/redelivery.py, which describes the input.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"dkc.invalid/dkc"
)

func main() {
	client, err := dkc.Open(dkc.Options{Timeout: 2 * time.Minute})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	for {
		var id, customer string
		var second, units int64
		if _, err := fmt.Scanln(&id, &second, &customer, &units); err != nil {
			return
		}
		period := client.Namespace(os.Args[1]).At(time.Unix(second, 0))
		if id == "-" {
			_, err = period.Increment(context.Background(), customer, units)
		} else {
			_, _, err = period.IncrementOnce(context.Background(), customer, units, id)
		}
		if err != nil && !errors.Is(err, dkc.ErrOutOfBounds) {
			log.Fatal(err)
		}
		fmt.Println("done")
	}
}
