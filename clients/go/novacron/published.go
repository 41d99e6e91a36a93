package novacron

// This file says what publishers store. A manager's prefix, such as vms/eu-west/host-3/, holds:
//
//	vm-17                  {"source": "eu-west", "data": {...}, "publisher": "K3TQ..."}
//	@publishers/K3TQ...    {}
//
// The second is a heartbeat, which expires unless its publisher renews it. Each process is another
// publisher. A VM is confirmed while the publisher that it names has a heartbeat.

import (
	"bytes"
	"encoding/json"
	"net/url"
	"path"
	"strings"
)

const (
	heartbeats      = "@publishers/"
	unconfirmedPath = "/unconfirmed"
)

// vmDocument is a [document] with the process that has reported it.
type vmDocument struct {
	document
	Publisher     string `json:"publisher"` // empty in what 0.8.0 has published
	IsUnconfirmed bool   `json:"unconfirmed,omitempty"`
}

// EntityUnder returns the entity in which a [Publisher] stores an id. The id is escaped as in a
// URL's path, so that one with a slash cannot reach into another publisher's prefix.
func EntityUnder(prefix, id string) string { return prefix + url.PathEscape(id) }

// splitEntity returns the prefix and the escaped id.
func splitEntity(entity string) (prefix, id string) { return path.Split(entity) }

// regionPrefixOf returns vms/eu-west/ for vms/eu-west/host-3/.
func regionPrefixOf(prefix string) string {
	regionPrefix, _ := splitEntity(strings.TrimSuffix(prefix, "/"))
	return regionPrefix
}

func heartbeatOf(prefix, publisher string) string { return prefix + heartbeats + publisher }

func isHeartbeat(entity string) bool {
	prefix, _ := splitEntity(entity)
	return strings.HasSuffix(prefix, "/"+heartbeats)
}

// vmOf reports false for what no publisher has written, such as the message vms/vm-17.
func vmOf(entity string, stored json.RawMessage) (vm vmDocument, isVM bool) {
	if json.Unmarshal(stored, &vm) != nil || vm.Data == nil {
		return vm, false
	}
	// A publisher of 0.8.0 leaves no name. It stores objects below the name of its cluster.
	isBelowSource := strings.Contains(entity, "/"+vm.Source+"/")
	return vm, vm.Publisher != "" || isBelowSource && bytes.HasPrefix(vm.Data, []byte("{"))
}
