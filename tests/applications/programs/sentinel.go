// go-redis, which asks the nodes as Sentinels. It is built in the module of tests/clients/go.
package main

import (
	"context"
	"encoding/json"
	"log"
	"os"
	"strings"

	"github.com/redis/go-redis/v9"
)

// With the argument "routing" it uses the client that sends each command to the master or to a replica.
func connect(readsOnly bool) redis.Cmdable {
	options := &redis.FailoverOptions{MasterName: "mymaster", ReplicaOnly: readsOnly}
	for _, port := range strings.Split(os.Getenv("SENTINELS"), ",") {
		options.SentinelAddrs = append(options.SentinelAddrs, "127.0.0.1:"+port)
	}
	if os.Args[len(os.Args)-1] == "routing" {
		options.RouteRandomly = true
		return redis.NewFailoverClusterClient(options)
	}
	return redis.NewFailoverClient(options)
}

func main() {
	master, replica := connect(false), connect(true)
	requests, replies := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	var request []string
	for requests.Decode(&request) == nil {
		var result *redis.IntCmd
		if request[0] == "write" {
			result = master.RPush(context.Background(), "written", request[1])
		} else {
			result = replica.LLen(context.Background(), "written")
		}
		reply := map[string]any{"value": result.Val()}
		if result.Err() != nil {
			reply["error"] = result.Err().Error()
		}
		if err := replies.Encode(reply); err != nil {
			log.Fatal(err)
		}
	}
}
