// go get github.com/holdfast-go/holdfast/store/valkey@main
package main

import (
	"fmt"
	"log"

	driver "github.com/valkey-io/valkey-go"

	"github.com/holdfast-go/holdfast/store/valkey"
)

func main() {
	client, _ := driver.NewClient(driver.ClientOption{InitAddress: []string{"127.0.0.1:1"}, ForceSingleClient: true}) // also without a server
	defer client.Close()
	locker, err := valkey.New(client)
	if err != nil {
		log.Fatal(err)
	}
	defer locker.Close()
	fmt.Println("store/valkey: fair:", locker.Guarantees().Fair)
}
