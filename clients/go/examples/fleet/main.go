// Fleet keeps VMs assigned to living hosts, across regions. See README.md.
//
//	fleet -url URLS host NAME          send a host's heartbeats; with -folder, supervise its guests
//	fleet -url URLS scheduler NAME     stand for election, and reassign the VMs of dead hosts
//	fleet -url URLS create VM HOST     create a VM, unless it exists
//	fleet -url URLS boot GUEST HOST    run a QEMU guest on the host that has its disk
//	fleet -url URLS move GUEST HOST    move it there while it runs
//	fleet -url URLS settle GUEST HOST  keep it there, if its move cannot settle by itself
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

type hostDocument struct {
	Name string `json:"name"`
	ID   hostID `json:"id,omitempty"` // if it supervises guests
}

type hostOptions struct{ folder, launcher, region, node string }

func main() {
	url := flag.String("url", "http://127.0.0.1:6066", "nodes of one region, separated by commas")
	ttl := flag.Duration("ttl", 15*time.Second, "how long a host or scheduler may be silent; give all the same")
	var options hostOptions
	flag.StringVar(&options.folder, "folder", "", "move.folder of the host's node, to supervise guests in it")
	flag.StringVar(&options.launcher, "launcher", "", "program that runs a guest's QEMU, and passes its arguments on")
	flag.StringVar(&options.region, "region", "", "the host's region")
	flag.StringVar(&options.node, "node", "", "name of the host's node, if the region has several")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	client := &dwcp.Client{URL: *url, ReadToken: os.Getenv("DWCP_READ_TOKEN"), WriteToken: os.Getenv("DWCP_WRITE_TOKEN")}

	var err error
	switch role, name := flag.Arg(0), flag.Arg(1); {
	case *ttl < 6*time.Second: // an idle region is heard from about once a second
		err = fmt.Errorf("-ttl %v: give at least 6s", *ttl)
	case role == "host" && flag.NArg() == 2:
		host := hostDocument{Name: name}
		if options.folder != "" {
			host.ID, err = startSupervisor(ctx, client, name, options)
		}
		if err == nil {
			err = sendHeartbeats(ctx, client, host, *ttl)
		}
	case role == "boot" && flag.NArg() == 3:
		err = createGuest(ctx, client, name, flag.Arg(2))
	case (role == "move" || role == "settle") && flag.NArg() == 3:
		err = sendRequest(ctx, client, name, flag.Arg(2), role == "settle")
	case role == "scheduler" && flag.NArg() == 2:
		err = standForElection(ctx, client, name, *ttl)
	case role == "create" && flag.NArg() == 3:
		change := dwcp.Change{Entity: vmPrefix + name, Type: "vm", Document: vm{flag.Arg(2), "on"}}
		_, err = client.WriteWith(ctx, change, dwcp.WriteOptions{If: dwcp.Absent()})
	default:
		err = errors.New("usage: fleet [-url URLS] [-ttl 15s] host NAME | scheduler NAME | create VM HOST | boot|move|settle GUEST HOST")
	}
	if err != nil && ctx.Err() == nil {
		log.Fatal(err)
	}
}

func sendHeartbeats(ctx context.Context, client *dwcp.Client, host hostDocument, ttl time.Duration) error {
	heartbeat := dwcp.Change{Entity: hostPrefix + host.Name, Type: "host", Document: host, TTL: ttl}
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
