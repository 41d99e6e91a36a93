//go:build unix

package main

import (
	"net"
	"testing"
)

func TestNothingIsBootedBesideAQEMUThatLostItsLock(t *testing.T) {
	t.Chdir(t.TempDir()) // sockets have short paths
	q := qemu{".", "./no-launcher"}
	listener, err := net.Listen("unix", monitorFile)
	if err != nil {
		t.Fatal(err)
	}
	if err := q.boot(); err != nil || q.isAbsent() {
		t.Errorf("it was overlooked: %v", err)
	}
	listener.Close()
	if !q.isAbsent() {
		t.Error("its end was overlooked")
	}
}

func TestAHostIsKnownByItsFolder(t *testing.T) {
	folder := t.TempDir()
	first, err := identify(folder, "h1")
	restarted, _ := identify(folder, "h1")
	namesake, _ := identify(t.TempDir(), "h1")
	if err != nil || restarted != first || namesake == first {
		t.Error(first, restarted, namesake, err)
	}
	if _, err := identify(folder, "h2"); err == nil {
		t.Error("another host took the folder")
	}
}
