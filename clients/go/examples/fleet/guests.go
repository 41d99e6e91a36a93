package main

import (
	"context"
	"crypto/rand"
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
	Host    hostID `json:"host"`
	Settles bool   `json:"settles"`
}

func (r request) settles(c custody) bool {
	if !r.Settles || r.Step != c.Step {
		return false
	}
	switch c.Phase {
	case offered:
		return r.Host == c.Host
	case awaited, ordered:
		return r.Host == c.Target
	case returned:
		return c.Outcome == unknown && c.involves(r.Host)
	}
	return false
}

func createGuest(ctx context.Context, client *dwcp.Client, name, host string) error {
	if !guestName.MatchString(name) {
		return fmt.Errorf("guest %q: use letters and digits, and after the first also . and -", name)
	}
	id, err := findSupervisor(ctx, client, host)
	if err != nil {
		return err
	}
	return putGuest(ctx, client, name, custody{ID: rand.Text(), Step: 1, Phase: created, Host: id})
}

func putGuest(ctx context.Context, client *dwcp.Client, name string, c custody) error {
	change := dwcp.Change{Entity: guestPrefix + name, Type: "guest", Document: guest{Custody: c}}
	_, err := client.WriteWith(ctx, change, dwcp.WriteOptions{If: dwcp.Absent()})
	return err
}

// publish shares a step, unless a later one is known. It also restores a deleted document, without
// which a move would never settle.
func publish(ctx context.Context, client *dwcp.Client, name string, c custody) error {
	shared, token, err := read[guest](ctx, client, guestPrefix+name)
	if dwcp.Reason(err) == "NotFound" {
		return putGuest(ctx, client, name, c)
	}
	if err == nil && c.Step > shared.Custody.Step {
		_, err = client.Write(ctx, dwcp.Change{Entity: guestPrefix + name, Patch: map[string]any{"/custody": c}}, token)
	}
	return err
}

func sendRequest(ctx context.Context, client *dwcp.Client, name, host string, settles bool) error {
	id, err := findSupervisor(ctx, client, host)
	if err != nil {
		return err
	}
	document, token, err := read[guest](ctx, client, guestPrefix+name)
	if err != nil {
		return err
	}
	current := document.Custody
	wish := request{Step: current.Step, Host: id, Settles: settles}
	if wish.Settles && !wish.settles(current) {
		return fmt.Errorf("guest %q is %s, and cannot be settled at %q: see README.md", name, current.Phase, host)
	}
	if !wish.Settles && current.Phase != settled {
		return fmt.Errorf("guest %q is %s: wait until it is settled", name, current.Phase)
	}
	_, err = client.Write(ctx, dwcp.Change{Entity: guestPrefix + name, Patch: map[string]any{"/request": wish}}, token)
	return err
}

func findSupervisor(ctx context.Context, client *dwcp.Client, name string) (hostID, error) {
	host, _, err := read[hostDocument](ctx, client, hostPrefix+name)
	if dwcp.Reason(err) == "NotFound" || (err == nil && host.ID == "") {
		return "", fmt.Errorf("host %q: name a living host that was started with -folder", name)
	}
	return host.ID, err
}

func read[T any](ctx context.Context, client *dwcp.Client, id string) (document T, token dwcp.Token, err error) {
	entity, err := client.Get(ctx, id, dwcp.ReadOptions{})
	if err == nil {
		err = json.Unmarshal(entity.Document, &document)
	}
	return document, entity.Token, err
}
