// go get github.com/holdfast-go/holdfast/store/redigo@main
package main

import (
	"fmt"
	"log"

	"github.com/gomodule/redigo/redis"

	"github.com/holdfast-go/holdfast/store/redigo"
)

func main() {
	pool := &redis.Pool{Dial: func() (redis.Conn, error) { return redis.Dial("tcp", "127.0.0.1:6379") }}
	locker, err := redigo.New(pool) // connects when it is used
	if err != nil {
		log.Fatal(err)
	}
	defer locker.Close()
	fmt.Println("store/redigo: fair:", locker.Guarantees().Fair)
}
