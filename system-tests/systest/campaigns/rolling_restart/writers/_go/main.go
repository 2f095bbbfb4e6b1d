// The writer on etcd's Go client. The campaign builds it with several versions of that.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func main() {
	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(os.Args[1], ",")})
	if err != nil {
		log.Fatal(err)
	}
	for {
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		if _, err := client.Put(ctx, "go", "v"); err == nil {
			fmt.Println("ok")
		} else {
			fmt.Println(err)
		}
		cancel()
		time.Sleep(20 * time.Millisecond)
	}
}
