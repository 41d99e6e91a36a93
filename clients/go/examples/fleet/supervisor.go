//go:build unix

package main

import (
	"context"
	"crypto/rand"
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
	"sync/atomic"
	"time"

	"example.com/dwcp"
)

const roundInterval, nodeTimeout = 300 * time.Millisecond, 5 * time.Second

// supervisor tends each guest of a host in a goroutine of its own, also while the node is down.
type supervisor struct {
	hostOptions
	host   hostID
	client *dwcp.Client
	guests atomic.Pointer[map[string]guest] // by name, from the live query
}

func startSupervisor(ctx context.Context, client *dwcp.Client, name string, options hostOptions) (hostID, error) {
	if options.region == "" || strings.Contains(client.URL, ",") {
		return "", errors.New("with -folder, give -region, and only the host's own node as -url")
	}
	if _, err := exec.LookPath(options.launcher); err != nil || !filepath.IsAbs(options.launcher) {
		return "", fmt.Errorf("-launcher %q: give the absolute path of a program", options.launcher)
	}
	lock, err := lockFile(filepath.Join(options.folder, ".fleet.lock"))
	if err != nil {
		return "", fmt.Errorf("-folder %q: name an existing folder that no other host uses: %w", options.folder, err)
	}
	host, err := identify(options.folder, name)
	if err != nil {
		return "", errors.Join(err, lock.Close())
	}
	go func() {
		defer lock.Close()
		s := supervisor{hostOptions: options, host: host, client: client}
		s.run(ctx)
	}()
	return host, nil
}

// identify returns the id of a folder's host, and makes one for a new folder.
func identify(folder, name string) (hostID, error) {
	file := filepath.Join(folder, ".fleet.id")
	content, err := os.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) && len(custodyFiles(folder)) == 0 {
		log.Printf("%s is a new host, without guests", name)
		content = []byte(name + "@" + rand.Text()[:8])
		err = writeDurably(file, content)
	}
	id := hostID(content)
	if err == nil && id.name() != name {
		err = fmt.Errorf("host %q: -folder belongs to %q, so give that name", name, id.name())
	}
	return id, err
}

func custodyFiles(folder string) []string {
	files, _ := fs.Glob(os.DirFS(folder), "*/"+custodyFile) // only a bad pattern fails
	return files
}

func (s *supervisor) run(ctx context.Context) {
	s.guests.Store(&map[string]guest{})
	isTended := map[string]bool{}
	include := func(name string) {
		if !isTended[name] && guestName.MatchString(name) {
			isTended[name] = true
			go s.supervise(ctx, name)
		}
	}
	for _, file := range custodyFiles(s.folder) {
		include(path.Dir(file))
	}
	for ; ctx.Err() == nil; pause(ctx, time.Second) {
		log.Print(s.client.Follow(ctx, dwcp.Filter{Type: "guest", Prefix: guestPrefix}, func(table map[string]dwcp.Entity) {
			guests := map[string]guest{}
			for id, entity := range table {
				var shared guest
				if json.Unmarshal(entity.Document, &shared) == nil {
					guests[strings.TrimPrefix(id, guestPrefix)] = shared
				}
			}
			s.guests.Store(&guests)
			for name, shared := range guests {
				if shared.Custody.involves(s.host) {
					include(name)
				}
			}
		}))
	}
}

func (s *supervisor) supervise(ctx context.Context, name string) {
	inbound := dwcp.MoveOrder{Path: path.Join(name, monitorFile), To: s.region, Node: s.node}
	k := keeper{s.host, inbound, qemu{filepath.Join(s.folder, name), s.launcher}, s.client}
	var logged string
	for ; ctx.Err() == nil; pause(ctx, roundInterval) {
		current, err := s.round(ctx, name, k)
		line := fmt.Sprintf("%s on %s is %s", name, current.Host.name(), current.Phase)
		if current.Step == 0 {
			line = name + " is not on this host"
		}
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
func (s *supervisor) round(ctx context.Context, name string, k keeper) (custody, error) {
	shared := (*s.guests.Load())[name]
	tending, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	tendErr := k.tend(tending, shared)
	current, err := k.machine.load()
	if err == nil && current.Step > shared.Custody.Step {
		publishing, cancel := context.WithTimeout(ctx, nodeTimeout) // QEMU may have used up the first
		defer cancel()
		err = publish(publishing, s.client, name, current)
	}
	return current, errors.Join(tendErr, err)
}
