// Counts with redigo through TLS. Arguments: host, port, user, token, CA file.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log"
	"os"

	"github.com/gomodule/redigo/redis"
)

func main() {
	host, port, user, token := os.Args[1], os.Args[2], os.Args[3], os.Args[4]
	ca, err := os.ReadFile(os.Args[5])
	roots := x509.NewCertPool()
	if err != nil || !roots.AppendCertsFromPEM(ca) {
		log.Fatal("cannot read the CA file: ", err)
	}
	url := fmt.Sprintf("rediss://%s:%s@%s:%s", user, token, host, port)
	counts, err := redis.DialURL(url, redis.DialTLSConfig(&tls.Config{RootCAs: roots}))
	if err != nil {
		log.Fatal(err)
	}
	do := func(command string, arguments ...interface{}) int {
		answer, err := redis.Int(counts.Do(command, arguments...))
		if err != nil {
			log.Fatal(err)
		}
		return answer
	}
	first, second, read := do("INCR", "redigo"), do("INCRBY", "redigo", 4), do("GET", "redigo")
	for sent := 0; sent < 999; sent++ {
		if err := counts.Send("INCR", "redigo"); err != nil {
			log.Fatal(err)
		}
	}
	fmt.Println(first, second, read, do("INCR", "redigo"), do("DEL", "redigo"))
}
