// Replicates the log of an etcd Raft group to two regions, through a cut and a leader change.
//
//	dwcp up --regions eu-west,us-east,ap-south
//	go run . ORIGIN_URL TARGET_URL TARGET_URL
//
// It takes the last region out with HandlePartition. With -manual it asks you to cut its link.
package main

import (
	"bytes"
	"cmp"
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"slices"
	"time"

	"example.com/dwcp"
)

func token(variable string) string { return cmp.Or(os.Getenv("DWCP_TOKEN"), os.Getenv(variable)) }

func main() {
	manual := flag.Bool("manual", false, "wait for Enter while you cut and heal the link")
	name := flag.String("log", fmt.Sprint("raft-", time.Now().Unix()), "name of the log")
	flag.Parse()
	if flag.NArg() != 3 {
		log.Fatal("give the URLs of three regions, the origin first")
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	var clients []*dwcp.Client
	var regions []string
	for _, url := range flag.Args() {
		client := &dwcp.Client{URL: url, ReadToken: token("DWCP_READ_TOKEN"), WriteToken: token("DWCP_WRITE_TOKEN")}
		clients, regions = append(clients, client), append(regions, must(client.Federation(ctx)).Region)
	}
	origin, far, group := clients[0], regions[2], newCluster(1, 2, 3)

	// Sending the whole log each time shows that repeats add nothing. A service sends only new entries.
	replicate := func(leader *member, proposals int, wait dwcp.Wait) error {
		term := leader.BasicStatus().Term
		for i := range proposals {
			check(leader.Propose(fmt.Appendf(nil, "start vm-%d-%d", term, i)))
		}
		group.settle()
		options := dwcp.LogOptions{Regions: regions[1:], Wait: wait, Timeout: 50 * time.Second, LeaderTerm: term}
		result, err := origin.ReplicateLog(ctx, *name, leader.entries(), options)
		fmt.Printf("term %d: %d new, last index %d, held by %v %s\n", term, result.Appended, result.LastIndex, result.HeldBy, dwcp.Reason(err))
		return err
	}
	switchLink := func(verb string, call func(context.Context, ...string) error) {
		fmt.Println(verb, far)
		if *manual {
			must(fmt.Scanln())
		} else {
			check(call(ctx, far))
		}
	}

	oldLeader := group.elect(1)
	check(replicate(oldLeader, 100, dwcp.WaitAll))
	oldLeader.isolated = true // its next entries reach all regions, but Raft never commits them
	check(replicate(oldLeader, 30, dwcp.WaitAll))

	switchLink("cut", origin.HandlePartition)
	leader := group.elect(2)
	check(replicate(leader, 10, dwcp.WaitOne))
	if err := replicate(oldLeader, 1, dwcp.WaitNone); dwcp.Reason(err) != "StaleTerm" {
		log.Fatal("the old leader was not refused: ", err)
	}
	switchLink("heal", origin.RecoverFromPartition)
	check(replicate(leader, 5, dwcp.WaitAll))

	for i, client := range clients {
		page := must(client.ReadLog(ctx, regions[0], *name, 0))
		if !slices.EqualFunc(page.Entries, leader.entries(), sameEntry) {
			log.Fatalf("%s differs from the Raft log", regions[i])
		}
		fmt.Printf("%s: %d entries, equal to the Raft log\n", regions[i], len(page.Entries))
	}
}

func sameEntry(a, b dwcp.LogEntry) bool {
	return a.Term == b.Term && a.Index == b.Index && bytes.Equal(a.Data, b.Data)
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
