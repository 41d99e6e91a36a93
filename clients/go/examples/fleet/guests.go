package main

import (
	"context"
	"encoding/json"
	"fmt"
	"regexp"

	"example.com/dwcp"
)

// Guests are not the scheduler's VMs: a QEMU outlives its host's heartbeats, and its disk is local.
const guestPrefix = "guests/"

var guestName = regexp.MustCompile(`^\w[\w.-]*$`) // it names a folder

// guest is the shared document. Hosts write its custody, and operators its request.
type guest struct {
	Custody custody `json:"custody"`
	Request request `json:"request"`
}

// request holds only for the step that the operator saw, so it is carried out at most once.
type request struct {
	Step    int    `json:"step"`
	Host    string `json:"host"`
	Settles bool   `json:"settles"`
}

func (r request) settles(c custody) bool {
	isOpen := c.Outcome == unknown && (c.Phase == ended || c.Phase == returned)
	return isOpen && r.Settles && r.Step == c.Step && (r.Host == c.Host || r.Host == c.Target)
}

func createGuest(ctx context.Context, client *dwcp.Client, name, host string) error {
	if !guestName.MatchString(name) {
		return fmt.Errorf("guest %q: use letters and digits, and after the first also . and -", name)
	}
	if err := requireSupervisor(ctx, client, host); err != nil {
		return err
	}
	document := guest{Custody: custody{Step: 1, Phase: settled, Host: host}}
	change := dwcp.Change{Entity: guestPrefix + name, Type: "guest", Document: document}
	_, err := client.WriteWith(ctx, change, dwcp.WriteOptions{If: dwcp.Absent()})
	return err
}

func sendRequest(ctx context.Context, client *dwcp.Client, name string, wish request) error {
	if err := requireSupervisor(ctx, client, wish.Host); err != nil {
		return err
	}
	document, token, err := read[guest](ctx, client, guestPrefix+name)
	if err != nil {
		return err
	}
	current := document.Custody
	wish.Step = current.Step
	if wish.Settles && !wish.settles(current) {
		return fmt.Errorf("guest %q has no move in doubt from or to %q", name, wish.Host)
	}
	if !wish.Settles && current.Phase != settled {
		return fmt.Errorf("guest %q is moving to %q: wait until it is settled", name, current.Target)
	}
	_, err = client.Write(ctx, dwcp.Change{Entity: guestPrefix + name, Patch: map[string]any{"/request": wish}}, token)
	return err
}

func requireSupervisor(ctx context.Context, client *dwcp.Client, name string) error {
	host, _, err := read[hostDocument](ctx, client, hostPrefix+name)
	if dwcp.Reason(err) == "NotFound" || (err == nil && !host.RunsGuests) {
		return fmt.Errorf("host %q: name a living host that was started with -folder", name)
	}
	return err
}

func read[T any](ctx context.Context, client *dwcp.Client, id string) (document T, token dwcp.Token, err error) {
	entity, err := client.Get(ctx, id, dwcp.ReadOptions{})
	if err == nil {
		err = json.Unmarshal(entity.Document, &document)
	}
	return document, entity.Token, err
}
