// Fleet keeps VMs assigned to living hosts, across regions. See README.md.
//
//	fleet -url URLS host NAME        send a host's heartbeats
//	fleet -url URLS scheduler NAME   stand for election, and reassign the VMs of dead hosts
//	fleet -url URLS create VM HOST   create a VM, unless it exists
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"example.com/dwcp"
)

const hostPrefix, vmPrefix = "hosts/", "vms/"

type vm struct {
	Host  string `json:"host"`
	Power string `json:"power"`
}

func main() {
	url := flag.String("url", "http://127.0.0.1:6066", "nodes of one region, separated by commas")
	ttl := flag.Duration("ttl", 15*time.Second, "how long a host or scheduler may be silent; give all the same")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	client := &dwcp.Client{URL: *url, ReadToken: os.Getenv("DWCP_READ_TOKEN"), WriteToken: os.Getenv("DWCP_WRITE_TOKEN")}

	var err error
	switch role, name := flag.Arg(0), flag.Arg(1); {
	case *ttl < 6*time.Second: // an idle region is heard from about once a second
		err = fmt.Errorf("-ttl %v: give at least 6s", *ttl)
	case role == "host" && flag.NArg() == 2:
		err = sendHeartbeats(ctx, client, name, *ttl)
	case role == "scheduler" && flag.NArg() == 2:
		err = standForElection(ctx, client, name, *ttl)
	case role == "create" && flag.NArg() == 3:
		change := dwcp.Change{Entity: vmPrefix + name, Type: "vm", Document: vm{flag.Arg(2), "on"}}
		_, err = client.WriteWith(ctx, change, dwcp.WriteOptions{If: dwcp.Absent()})
	default:
		err = errors.New("usage: fleet [-url URLS] [-ttl 15s] host NAME | scheduler NAME | create VM HOST")
	}
	if err != nil && ctx.Err() == nil {
		log.Fatal(err)
	}
}

func sendHeartbeats(ctx context.Context, client *dwcp.Client, name string, ttl time.Duration) error {
	heartbeat := dwcp.Change{Entity: hostPrefix + name, Type: "host", Document: map[string]any{"name": name}, TTL: ttl}
	for ; ctx.Err() == nil; pause(ctx, ttl/6) {
		if _, err := client.Write(ctx, heartbeat, ""); isMisconfigured(err) {
			return err
		} else if err != nil && ctx.Err() == nil {
			log.Print(err)
		}
	}
	return nil
}

// isMisconfigured tells the errors that no later attempt can cure from an outage.
func isMisconfigured(err error) bool {
	switch dwcp.Reason(err) {
	case "InvalidChange", "ModuleOff", "Unauthorized", "Forbidden":
		return true
	}
	return false
}

func pause(ctx context.Context, duration time.Duration) {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
}
