// go get github.com/holdfast-go/holdfast/contrib/otelholdfast@main
package main

import (
	"context"
	"fmt"
	"log"

	"github.com/holdfast-go/holdfast/contrib/otelholdfast"
	"github.com/holdfast-go/holdfast/store/memory"
)

func main() {
	locker, err := memory.New(otelholdfast.Instrument())
	if err != nil {
		log.Fatal(err)
	}
	if err := locker.Do(context.Background(), "order:1", func(context.Context) error { return nil }); err != nil {
		log.Fatal(err)
	}
	fmt.Println("contrib/otelholdfast: an instrumented lock was held")
}
