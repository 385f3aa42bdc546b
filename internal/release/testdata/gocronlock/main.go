// go get github.com/holdfast-go/holdfast/contrib/gocronlock@main
package main

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/holdfast-go/holdfast"
	"github.com/holdfast-go/holdfast/contrib/gocronlock"
	"github.com/holdfast-go/holdfast/store/memory"
)

func main() {
	locker, err := memory.New()
	if err != nil {
		log.Fatal(err)
	}
	lock, err := gocronlock.NewLocker(locker, holdfast.EachTick(time.Minute)).Lock(context.Background(), "report")
	if err != nil {
		log.Fatal(err)
	}
	if err := lock.Unlock(context.Background()); err != nil {
		log.Fatal(err)
	}
	fmt.Println("contrib/gocronlock: a tick has run")
}
