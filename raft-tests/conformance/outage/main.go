// outage: for how long a leader's death leaves clients without answers (README.md).
//
//	outage --endpoints HOST:PORT,... --kill-cmd COMMAND [--rounds 10]
//
// A writer at each member and one that knows them all, 200 ms a try as in etcd's robustness suite. COMMAND kills the member
// at $TARGET and starts it again. One line a round: the longest pause of each writer.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	try     = 200 * time.Millisecond
	settled = 4 * time.Second // from the kill to the end of a round
)

func main() {
	endpoints := flag.String("endpoints", "", "client endpoints, one per member")
	kill := flag.String("kill-cmd", "", "kills the member at $TARGET and starts it again")
	rounds := flag.Int("rounds", 10, "leaders to kill")
	flag.Parse()
	members := strings.Split(*endpoints, ",")
	clients := make([]*clientv3.Client, len(members))
	for i, member := range members {
		clients[i] = connect(member)
	}
	ofAll := connect(members...)
	var pauses, pausesOfAll []time.Duration
	for round := range *rounds {
		leader := leader(members, clients)
		ctx, cancel := context.WithCancel(context.Background())
		results := make([]chan time.Duration, len(members))
		for i, client := range clients {
			results[i] = make(chan time.Duration, 1)
			go func() { results[i] <- longestPause(ctx, client, fmt.Sprintf("outage/%d", i)) }()
		}
		resultOfAll := make(chan time.Duration, 1)
		go func() { resultOfAll <- longestPause(ctx, ofAll, "outage/all") }()
		time.Sleep(time.Second)
		command := exec.Command("sh", "-c", *kill)
		command.Env = append(os.Environ(), "TARGET="+members[leader])
		if out, err := command.CombinedOutput(); err != nil {
			log.Fatalf("%v: %s", err, out)
		}
		time.Sleep(settled)
		cancel()
		fmt.Printf("round %d:", round+1)
		for i := range members {
			pause := <-results[i]
			if i == leader {
				fmt.Printf("  killed %d ms", pause.Milliseconds())
				continue
			}
			fmt.Printf("  survivor %d ms", pause.Milliseconds())
			pauses = append(pauses, pause)
		}
		pause := <-resultOfAll
		fmt.Printf("  client of all %d ms\n", pause.Milliseconds())
		pausesOfAll = append(pausesOfAll, pause)
	}
	summarize("client of all", pausesOfAll)
	summarize("survivors", pauses)
}

func connect(members ...string) *clientv3.Client {
	client, err := clientv3.New(clientv3.Config{Endpoints: members, DialTimeout: 5 * time.Second, Logger: zap.NewNop()})
	if err != nil {
		log.Fatal(err)
	}
	return client
}

func summarize(who string, pauses []time.Duration) {
	slices.Sort(pauses)
	fmt.Printf("%s: median %d ms, longest %d ms\n", who, pauses[len(pauses)/2].Milliseconds(), pauses[len(pauses)-1].Milliseconds())
}

// leader waits until a member says that it leads.
func leader(members []string, clients []*clientv3.Client) int {
	for range 100 {
		for i, client := range clients {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			status, err := client.Status(ctx, members[i])
			cancel()
			if err == nil && status.Leader == status.Header.MemberId {
				return i
			}
		}
		time.Sleep(100 * time.Millisecond)
	}
	log.Fatal("no member leads")
	return 0
}

// longestPause writes until ctx ends: the longest time between two answers.
func longestPause(ctx context.Context, client *clientv3.Client, key string) time.Duration {
	last, longest := time.Now(), time.Duration(0)
	for ctx.Err() == nil {
		tried, cancel := context.WithTimeout(ctx, try)
		_, err := client.Put(tried, key, "x")
		cancel()
		longest = max(longest, time.Since(last))
		if err == nil {
			last = time.Now()
		}
		time.Sleep(5 * time.Millisecond)
	}
	return longest
}
