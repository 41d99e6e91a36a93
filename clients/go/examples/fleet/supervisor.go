//go:build unix

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
	"time"

	"example.com/dwcp"
)

const roundInterval, nodeTimeout = 300 * time.Millisecond, 5 * time.Second

// supervisor tends each guest of a host in a goroutine of its own, also while the node is down.
type supervisor struct {
	hostOptions
	host   string
	client *dwcp.Client
}

func startSupervisor(ctx context.Context, client *dwcp.Client, host string, options hostOptions) error {
	if options.region == "" || strings.Contains(client.URL, ",") {
		return errors.New("with -folder, give -region, and only the host's own node as -url")
	}
	if _, err := exec.LookPath(options.launcher); err != nil || !filepath.IsAbs(options.launcher) {
		return fmt.Errorf("-launcher %q: give the absolute path of a program", options.launcher)
	}
	lock, err := lockFile(filepath.Join(options.folder, ".fleet.lock"))
	if err != nil {
		return fmt.Errorf("-folder %q: name an existing folder that no other host uses: %w", options.folder, err)
	}
	go func() {
		defer lock.Close()
		supervisor{options, host, client}.run(ctx)
	}()
	return nil
}

func (s supervisor) run(ctx context.Context) {
	isTended := map[string]bool{}
	include := func(name string) {
		if !isTended[name] && guestName.MatchString(name) {
			isTended[name] = true
			go s.supervise(ctx, name)
		}
	}
	saved, _ := fs.Glob(os.DirFS(s.folder), "*/"+custodyFile) // only a bad pattern fails
	for _, file := range saved {
		include(path.Dir(file))
	}
	for ; ctx.Err() == nil; pause(ctx, time.Second) {
		log.Print(s.client.Follow(ctx, dwcp.Filter{Type: "guest", Prefix: guestPrefix}, func(table map[string]dwcp.Entity) {
			for id, entity := range table {
				var shared guest
				err := json.Unmarshal(entity.Document, &shared)
				if err == nil && (shared.Custody.Host == s.host || shared.Custody.Target == s.host) {
					include(strings.TrimPrefix(id, guestPrefix))
				}
			}
		}))
	}
}

func (s supervisor) supervise(ctx context.Context, name string) {
	inbound := dwcp.MoveOrder{Path: path.Join(name, monitorFile), To: s.region, Node: s.node}
	k := keeper{s.host, inbound, qemu{filepath.Join(s.folder, name), s.launcher}, s.client}
	var logged string
	for ; ctx.Err() == nil; pause(ctx, roundInterval) {
		current, err := s.round(ctx, guestPrefix+name, k)
		line := fmt.Sprintf("%s on %s is %s", name, current.Host, current.Phase)
		if err != nil {
			line += fmt.Sprintf(": %q", err)
		} else if current.Outcome == stayed {
			line += fmt.Sprintf(", and has stayed: %q", current.Reason)
		}
		if line != logged {
			log.Print(line)
			logged = line
		}
	}
}

// round publishes this host's step until the shared document shows it, or a later one.
func (s supervisor) round(ctx context.Context, id string, k keeper) (custody, error) {
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	shared, token, readErr := read[guest](ctx, s.client, id)
	if readErr != nil {
		shared = guest{}
	}
	tendErr := k.tend(ctx, shared)
	current, err := k.machine.load()
	if err == nil && readErr == nil && current.Step > shared.Custody.Step {
		_, err = s.client.Write(ctx, dwcp.Change{Entity: id, Patch: map[string]any{"/custody": current}}, token)
	}
	return current, errors.Join(readErr, tendErr, err)
}
