// go get github.com/holdfast-go/holdfast/store/rueidis@main
package main

import (
	"fmt"
	"log"

	driver "github.com/redis/rueidis"

	"github.com/holdfast-go/holdfast/store/rueidis"
)

func main() {
	client, _ := driver.NewClient(driver.ClientOption{InitAddress: []string{"127.0.0.1:1"}, ForceSingleClient: true}) // also without a server
	defer client.Close()
	locker, err := rueidis.New(client)
	if err != nil {
		log.Fatal(err)
	}
	defer locker.Close()
	fmt.Println("store/rueidis: fair:", locker.Guarantees().Fair)
}
